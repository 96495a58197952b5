/**
 * The Service Bus entry of `workloads.bench.ts`: this library's worker against the Azure SDK's
 * `subscribe`. The broker is the emulator that this project's tests use.
 *
 * @module
 */

import { setTimeout as delay } from "node:timers/promises";
import { ServiceBusClient } from "@azure/service-bus";
import { serviceBus } from "@bq/azure-service-bus";
import { Fixture } from "../../tests/transports/azure-service-bus/fixture.ts";
import { startPeer } from "../../tests/transports/azure-service-bus/peer/mod.ts";
import type { SdkClient } from "../../transports/azure-service-bus/client.ts";
import { connect } from "../../transports/azure-service-bus/internals.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, fillQueue, runOurWorker } from "./contest.ts";

/** Limits the wait for the SDK's `close`, whose reply can take a long time through the proxy. */
const CLOSE_TIMEOUT_MS = 200;

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  const broker = await startPeer();
  const proxy = await atDistance(broker.port);
  const proxyUrl = broker.url.replace(`:${broker.port}`, `:${proxy.port}`);
  const createBacklog = async (count: number): Promise<string> => {
    const fixture = await new Fixture(broker.url).create();
    return await fillQueue(fixture.make(), count, fixture.queue);
  };
  return {
    maxCount: 3_000,
    async ours(round) {
      await runOurWorker(
        serviceBus({ url: proxyUrl, sessions: false }),
        await createBacklog(round.count),
        round,
      );
    },
    async usual({ count, handlers, handle, done }) {
      const queue = await createBacklog(count);
      const client = new ServiceBusClient(proxyUrl);
      // This library's `connect` disables Nagle's algorithm. Give the baseline the same advantage.
      await connect(client as unknown as SdkClient, new AbortController().signal, () => {});
      client.createReceiver(queue, { skipParsingBodyAsJson: true }).subscribe({
        processMessage({ body }) {
          bareData(body.toString());
          return handle();
        },
        processError: ({ error }) => Promise.reject(error),
      }, { maxConcurrentCalls: handlers });
      await done;
      await Promise.race([client.close().catch(() => {}), delay(CLOSE_TIMEOUT_MS)]);
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
