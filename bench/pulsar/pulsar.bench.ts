/**
 * Measures publishing and the worker on Pulsar, with default options, beside a bare WebSocket loop and Python's
 * native client. All consumers read the same backlog, each with a new subscription.
 *
 * @module
 */

import { createRequire } from "node:module";
import type { PulsarClient } from "@bq/pulsar";
import { absent, startPulsar } from "../../tests/fixtures/brokers/mod.ts";
import { pulsarAddon } from "../../tests/fixtures/brokers/pulsar_addon.ts";
import { absentPython } from "../../tests/fixtures/interop/python.ts";
import { admin, topicPath } from "../../tests/transports/pulsar/peer.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { barePublish, bareReceive, pythonReceive } from "./bare.ts";
import { publish, work, workSteadily } from "./ours.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 6_000);
const WINDOW = 100;
const HANDLERS = 50;

const broker = await startPulsar();
const { url, binaryUrl } = broker;
const topic = (): string => `bench-${crypto.randomUUID()}`;

/** Makes a client of npm's `pulsar-client`, where its addon is built and loads. */
async function nativeClient(): Promise<PulsarClient & { close(): Promise<void> } | undefined> {
  if (await absent("pulsar-client", pulsarAddon)) return undefined;
  const addon = await pulsarAddon();
  try {
    return new (createRequire(import.meta.url)(addon).Client)({ serviceUrl: binaryUrl });
  } catch (error) {
    console.log(`pulsar-client is left out; try LD_LIBRARY_PATH=${addon}/../../lib: ${error}`);
    return undefined;
  }
}

console.log(`Pulsar on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
report(
  `publish, ${WINDOW} unconfirmed / bare WebSocket`,
  await ratioInTurn(
    ROUNDS,
    () => publish(url, topic(), JOBS, WINDOW),
    () => barePublish(url, topic(), JOBS, WINDOW),
  ),
);

const backlog = topic();
// This subscription keeps the backlog.
await admin(broker, "PUT", `${topicPath(backlog)}/subscription/keep`);
await barePublish(url, backlog, JOBS, 500);
const client = await nativeClient();
const ways: Record<string, (() => Promise<number>) | undefined> = {
  bare: () => bareReceive(url, backlog, JOBS),
  webSocket: () => work({ url }, backlog, JOBS, HANDLERS),
  python: await absentPython("pulsar") ? undefined : () => pythonReceive(binaryUrl, backlog, JOBS),
  native: client && (() => work({ client }, backlog, JOBS, HANDLERS)),
};
const rounds: Record<string, number>[] = [];
for (let round = 0; round <= ROUNDS; round++) {
  const rates: Record<string, number> = {};
  for (const [name, way] of Object.entries(ways)) if (way) rates[name] = await way();
  // The first round warms up.
  if (round > 0) rounds.push(rates);
}
for (
  const [title, own, base] of [
    [`worker, ${HANDLERS} handlers / bare WebSocket`, "webSocket", "bare"],
    [`worker, ${HANDLERS} handlers / Python's native client`, "webSocket", "python"],
    ["the same over pulsar-client / Python's native client", "native", "python"],
  ] as const
) {
  if (ways[own] && ways[base]) {
    report(
      title,
      median(rounds.map((rates) => rates[own]! / rates[base]!)),
    );
  }
}
await client?.close();

const proxy = await atDistance(broker.port);
const farUrl = `ws://127.0.0.1:${proxy.port}`;
report(
  `publish, ${WINDOW} unconfirmed, ${AWAY} / bare WebSocket`,
  await ratioInTurn(
    ROUNDS,
    () => publish(farUrl, topic(), JOBS, WINDOW),
    () => barePublish(farUrl, topic(), JOBS, WINDOW),
  ),
);
for (const [via, where] of [[url, ""], [farUrl, `, ${AWAY}`]] as const) {
  for (const concurrency of via === url ? [1, 10] : [1, 10, HANDLERS]) {
    report(
      `worker, ${concurrency} handler${concurrency > 1 ? "s" : ""}${where} / bare WebSocket`,
      await ratioInTurn(
        ROUNDS,
        () => work({ url: via }, backlog, JOBS, concurrency),
        () => bareReceive(via, backlog, JOBS),
      ),
    );
  }
}
report(
  "worker, 1 handler, receiverQueueSize 250 / bare WebSocket",
  await ratioInTurn(
    ROUNDS,
    () => work({ url, receiverQueueSize: 250 }, backlog, JOBS, 1),
    () => bareReceive(url, backlog, JOBS),
  ),
);
for (
  const [concurrency, handlerMs, count] of [[1, 0, JOBS / 3], [10, 0, JOBS], [50, 0, JOBS], [
    10,
    5,
    JOBS / 4,
  ]] as const
) {
  const load = { count, concurrency, handlerMs };
  const handlers = concurrency === 1 ? "1 handler" : `${concurrency} handlers`;
  report(
    `worker, ${handlers}${handlerMs > 0 ? ` of ${handlerMs} ms` : ""}, ${AWAY} / at no distance`,
    await ratioInTurn(
      ROUNDS,
      () => workSteadily({ url: farUrl }, backlog, load),
      () => workSteadily({ url }, backlog, load),
    ),
  );
}
await proxy.stop();
await broker.stop();
