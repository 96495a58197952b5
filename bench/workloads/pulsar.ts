/**
 * The Pulsar entry of `workloads.bench.ts`: this library's worker against a plain WebSocket client.
 * Every round of a workload reads the same backlog on a new subscription.
 *
 * On Pulsar with 50 handlers, the broker is the bottleneck for both sides. The broker and the proxy
 * nearly saturate both cores, so a client's CPU use slows them down. The worker uses about twice as
 * much CPU as the bare loop. The worker's receiver queue also holds 50 messages rather than 250, so
 * that few messages are stuck behind a long job. The argument `pulsar_equal_queues` gives both sides
 * 250, and `pulsar_stand_in` selects a fake broker that leaves the cores free.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { pulsar, type PulsarOptions } from "@bq/pulsar";
import { startPulsar } from "../../tests/fixtures/brokers/mod.ts";
import { platformPath } from "../../tests/fixtures/harness.ts";
import { callAdminApi, topicPath } from "../../tests/transports/pulsar/peer.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Listener, startListener } from "../support/listener.ts";
import {
  type Contest,
  fillQueue,
  limitConcurrency,
  PREFETCH,
  type Round,
  runOurWorker,
} from "./contest.ts";
import { TEN_WAITING_HANDLERS } from "./meter.ts";

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(options: PulsarOptions = {}): Promise<Contest> {
  const broker = await startPulsar();
  const createBacklog = async (count: number): Promise<string> => {
    const topic = `bench-${crypto.randomUUID()}`;
    // This subscription is never consumed, so Pulsar retains the backlog for every round.
    await callAdminApi(broker, "PUT", `${topicPath(topic)}/subscription/keep`);
    return await fillQueue(pulsar({ url: broker.url }), count, topic);
  };
  const topicsByWorkload: Record<string, Promise<string>> = {};
  const topicFor = ({ title, count }: Round): Promise<string> =>
    topicsByWorkload[title] ??= createBacklog(count);
  return await createContest(broker, topicFor, options);
}

/** Like `start`, but the worker's receiver queue is as large as the plain client's. */
export function startWithEqualQueues(): Promise<Contest> {
  return start({ receiverQueueSize: PREFETCH });
}

/**
 * Like `start`, but with a lightweight fake broker that leaves the CPU cores to the clients. The
 * fake reads the size of the backlog from the topic's name.
 */
export async function startStandIn(): Promise<Contest> {
  const programPath = fileURLToPath(new URL("../pulsar/stand_in_program.ts", import.meta.url));
  const fakeBroker = await startListener(platformPath("bun") ?? "bun", [programPath]);
  return await createContest(fakeBroker, ({ count }) => Promise.resolve(String(count)));
}

async function createContest(
  broker: Listener,
  topicFor: (round: Round) => Promise<string>,
  options: PulsarOptions = {},
): Promise<Contest> {
  const proxy = await atDistance(broker.port);
  const url = `ws://127.0.0.1:${proxy.port}`;
  return {
    // The transport sizes its receiver queue by the worker's prefetch, which grows with the number
    // of handlers. Ten waiting handlers therefore behave differently from 1 or 50.
    extraWorkloads: [TEN_WAITING_HANDLERS],
    async ours(round) {
      await runOurWorker(
        pulsar({ ...options, url, subscription: crypto.randomUUID() }),
        await topicFor(round),
        round,
      );
    },
    async usual(round) {
      const path = `persistent/public/default/${await topicFor(round)}/${crypto.randomUUID()}`;
      const query = new URLSearchParams({
        subscriptionType: "Shared",
        subscriptionInitialPosition: "Earliest",
        receiverQueueSize: String(PREFETCH),
      });
      const socket = new WebSocket(`${url}/ws/v2/consumer/${path}?${query}`);
      const handle = limitConcurrency(round);
      socket.onmessage = async ({ data }): Promise<void> => {
        const { messageId, payload } = JSON.parse(data);
        bareData(Buffer.from(payload, "base64").toString());
        await handle();
        socket.send(JSON.stringify({ messageId }));
      };
      await round.done;
      // `done` resolves inside the last handler, so let its acknowledgement go out before closing.
      await delay(0);
      socket.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
