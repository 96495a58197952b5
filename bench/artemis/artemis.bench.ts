/**
 * Compares this library's publisher and worker on Artemis with plain rhea, the AMQP client that it
 * builds on, using rhea's defaults. Measures on loopback and through a proxy that adds latency.
 *
 * rhea prefetches 1,000 messages, and accepts them on arrival. The worker's prefetch ramps up in
 * each round.
 *
 * @module
 */

import { startArtemis } from "../../tests/fixtures/brokers/mod.ts";
import { barePublish, bareReceive, type Scenario } from "./bare.ts";
import { ourPublish, ourWorker } from "./ours.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, MESSAGE_COUNT] = roundsAndJobs(3, 5_000);
const MAX_UNCONFIRMED = 100;

const broker = await startArtemis();
const { port } = broker;
const proxy = await atDistance(port);

/** Prints a row with our speed relative to rhea's. `viaPort` is the broker's or the proxy's. */
async function row(title: string, viaPort: number, ours: Scenario, bare: Scenario): Promise<void> {
  const ratio = await ratioInTurn(
    ROUNDS,
    () => ours(port, MESSAGE_COUNT, viaPort),
    () => bare(port, MESSAGE_COUNT, viaPort),
  );
  report(`${title} / rhea`, ratio);
}

console.log(`Artemis on ${platform}, ${ROUNDS} rounds of ${MESSAGE_COUNT} messages: times as fast`);
for (const [viaPort, latencySuffix] of [[port, ""], [proxy.port, `, ${AWAY}`]] as const) {
  await row(
    `publish, ${MAX_UNCONFIRMED} unconfirmed${latencySuffix}`,
    viaPort,
    ourPublish(MAX_UNCONFIRMED),
    barePublish(MAX_UNCONFIRMED),
  );
  for (const concurrency of [50, 10]) {
    await row(
      `worker, ${concurrency} handlers${latencySuffix}`,
      viaPort,
      ourWorker({ concurrency }),
      bareReceive,
    );
  }
  await row(`worker, 1 handler${latencySuffix}`, viaPort, ourWorker({}), bareReceive);
}
await row("worker, 1 handler, prefetch 1,000", port, ourWorker({ prefetch: 1_000 }), bareReceive);
// This last comparison is of our worker with itself, to show how much the latency slows it.
const workerWith5MsHandlers = ourWorker({ concurrency: 10 }, 5);
report(
  `10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => workerWith5MsHandlers(port, Math.ceil(MESSAGE_COUNT / 2), proxy.port),
    () => workerWith5MsHandlers(port, Math.ceil(MESSAGE_COUNT / 2), port),
  ),
);
await proxy.stop();
await broker.stop();
