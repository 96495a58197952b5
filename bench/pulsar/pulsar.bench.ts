/**
 * Compares this library's publisher and worker on Pulsar, with default options, against a plain
 * WebSocket loop and Python's native client: first on loopback, then through a proxy that adds
 * latency. All consumers read the same backlog, each on a new subscription. A row titled "A / B"
 * shows A's throughput divided by B's.
 *
 * The time includes subscribing. Python's client and the bare loop prefetch 1,000 messages.
 * Individual rounds vary by a factor of two or more.
 *
 * - With one handler, the receiver queue's size is 0, so the WebSocket service fetches messages
 *   from the broker one at a time. That is the bottleneck, with or without the proxy.
 *   `receiverQueueSize: 250` helps a few handlers that always return immediately. It is not the
 *   default, because those messages would wait behind a long job while other workers are idle.
 * - With `pulsar-client`, each receive and acknowledgement is a call to another thread. The
 *   WebSocket service doubles the broker's CPU time per message.
 *
 * @module
 */

import { createRequire } from "node:module";
import type { PulsarClient } from "@bq/pulsar";
import { absent, startPulsar } from "../../tests/fixtures/brokers/mod.ts";
import { pulsarAddon } from "../../tests/fixtures/brokers/pulsar_addon.ts";
import { absentPython } from "../../tests/fixtures/interop/python.ts";
import { callAdminApi, topicPath } from "../../tests/transports/pulsar/peer.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { barePublish, bareReceive, pythonReceive } from "./bare.ts";
import { ourPublish, ourSteadyWorker, ourWorker } from "./ours.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 6_000);
const MAX_UNCONFIRMED = 100;
const HANDLERS = 50;

const broker = await startPulsar();
const { url, binaryUrl } = broker;
const newTopicName = (): string => `bench-${crypto.randomUUID()}`;

/** Creates a client from npm's `pulsar-client`, if its native addon is built and loads. */
async function tryNativeClient(): Promise<PulsarClient & { close(): Promise<void> } | undefined> {
  if (await absent("pulsar-client", pulsarAddon)) return undefined;
  const addonPath = await pulsarAddon();
  try {
    return new (createRequire(import.meta.url)(addonPath).Client)({ serviceUrl: binaryUrl });
  } catch (error) {
    console.log(`pulsar-client is left out; try LD_LIBRARY_PATH=${addonPath}/../../lib: ${error}`);
    return undefined;
  }
}

console.log(`Pulsar on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
report(
  `publish, ${MAX_UNCONFIRMED} unconfirmed / bare WebSocket`,
  await ratioInTurn(
    ROUNDS,
    () => ourPublish(url, newTopicName(), JOBS, MAX_UNCONFIRMED),
    () => barePublish(url, newTopicName(), JOBS, MAX_UNCONFIRMED),
  ),
);

const backlog = newTopicName();
// This subscription is never consumed, so Pulsar retains the backlog for every later consumer.
await callAdminApi(broker, "PUT", `${topicPath(backlog)}/subscription/keep`);
await barePublish(url, backlog, JOBS, 500);
const client = await tryNativeClient();
/**
 * Each consumer drains the backlog and returns its rate, or is `undefined` if its client is not
 * available here. `webSocket` and `native` are this library's worker on its two Pulsar clients.
 */
const consumers: Record<string, (() => Promise<number>) | undefined> = {
  bare: () => bareReceive(url, backlog, JOBS),
  webSocket: () => ourWorker({ url }, backlog, JOBS, HANDLERS),
  python: await absentPython("pulsar") ? undefined : () => pythonReceive(binaryUrl, backlog, JOBS),
  native: client && (() => ourWorker({ client }, backlog, JOBS, HANDLERS)),
};
const ratesByRound: Record<string, number>[] = [];
for (let round = 0; round <= ROUNDS; round++) {
  const rates: Record<string, number> = {};
  for (const [name, consume] of Object.entries(consumers)) {
    if (consume) rates[name] = await consume();
  }
  // Round 0 is only a warm-up.
  if (round > 0) ratesByRound.push(rates);
}
for (
  const [title, ours, baseline] of [
    [`worker, ${HANDLERS} handlers / bare WebSocket`, "webSocket", "bare"],
    [`worker, ${HANDLERS} handlers / Python's native client`, "webSocket", "python"],
    ["the same over pulsar-client / Python's native client", "native", "python"],
  ] as const
) {
  if (consumers[ours] && consumers[baseline]) {
    report(
      title,
      median(ratesByRound.map((rates) => rates[ours]! / rates[baseline]!)),
    );
  }
}
await client?.close();

const proxy = await atDistance(broker.port);
const proxyUrl = `ws://127.0.0.1:${proxy.port}`;
report(
  `publish, ${MAX_UNCONFIRMED} unconfirmed, ${AWAY} / bare WebSocket`,
  await ratioInTurn(
    ROUNDS,
    () => ourPublish(proxyUrl, newTopicName(), JOBS, MAX_UNCONFIRMED),
    () => barePublish(proxyUrl, newTopicName(), JOBS, MAX_UNCONFIRMED),
  ),
);
for (const [serviceUrl, titleSuffix] of [[url, ""], [proxyUrl, `, ${AWAY}`]] as const) {
  for (const concurrency of serviceUrl === url ? [1, 10] : [1, 10, HANDLERS]) {
    report(
      `worker, ${concurrency} handler${concurrency > 1 ? "s" : ""}${titleSuffix} / bare WebSocket`,
      await ratioInTurn(
        ROUNDS,
        () => ourWorker({ url: serviceUrl }, backlog, JOBS, concurrency),
        () => bareReceive(serviceUrl, backlog, JOBS),
      ),
    );
  }
}
report(
  "worker, 1 handler, receiverQueueSize 250 / bare WebSocket",
  await ratioInTurn(
    ROUNDS,
    () => ourWorker({ url, receiverQueueSize: 250 }, backlog, JOBS, 1),
    () => bareReceive(url, backlog, JOBS),
  ),
);
// The remaining rows compare the worker with itself, to show what the added latency costs.
const latencyLoads = [
  { concurrency: 1, handlerMs: 0, count: Math.ceil(JOBS / 3) },
  { concurrency: 10, handlerMs: 0, count: JOBS },
  { concurrency: 50, handlerMs: 0, count: JOBS },
  { concurrency: 10, handlerMs: 5, count: Math.ceil(JOBS / 4) },
];
for (const load of latencyLoads) {
  const { concurrency, handlerMs } = load;
  const handlers = concurrency === 1 ? "1 handler" : `${concurrency} handlers`;
  report(
    `worker, ${handlers}${handlerMs > 0 ? ` of ${handlerMs} ms` : ""}, ${AWAY} / at no distance`,
    await ratioInTurn(
      ROUNDS,
      () => ourSteadyWorker({ url: proxyUrl }, backlog, load),
      () => ourSteadyWorker({ url }, backlog, load),
    ),
  );
}
await proxy.stop();
await broker.stop();
