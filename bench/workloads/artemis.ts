/**
 * The Artemis entry of `workloads.bench.ts`: this library's worker against rhea, an AMQP client.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import type rhea from "rhea";
import { startArtemis } from "../../tests/fixtures/brokers/mod.ts";
import { connect, disconnect } from "../../tests/transports/artemis/peer.ts";
import { withTemporaryQueue } from "../artemis/bare.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, fillQueue, limitConcurrency, PREFETCH, runOurWorker } from "./contest.ts";

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  const broker = await startArtemis();
  const proxy = await atDistance(broker.port);
  const urlForPort = (port: number): string => `artemis://127.0.0.1:${port}`;
  return {
    ours: (round) =>
      withTemporaryQueue(broker.port, async (queue) => {
        await fillQueue(artemis(urlForPort(broker.port)), round.count, queue);
        await runOurWorker(artemis(urlForPort(proxy.port)), queue, round);
      }),
    usual: (round) =>
      withTemporaryQueue(broker.port, async (queue) => {
        await fillQueue(artemis(urlForPort(broker.port)), round.count, queue);
        const connection = await connect(proxy.port);
        const handle = limitConcurrency(round);
        // Grant credit manually, so that at most `PREFETCH` messages are unacknowledged.
        const receiver = connection.open_receiver({
          source: { address: queue, capabilities: ["queue"] },
          autoaccept: false,
          credit_window: 0,
        });
        receiver.add_credit(PREFETCH);
        receiver.on("message", async ({ message, delivery }: rhea.EventContext) => {
          bareData(message!.body);
          await handle();
          delivery!.accept();
          receiver.add_credit(1);
        });
        await round.done;
        await new Promise((resolve) => receiver.on("receiver_close", resolve).close());
        await disconnect(connection);
      }),
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
