/**
 * Compares this library's publisher and worker on Artemis with plain rhea, the AMQP client that it
 * builds on, using rhea's defaults. Measures on loopback and through a proxy that adds latency.
 *
 * @module
 */

import { startArtemis } from "../../tests/fixtures/brokers/mod.ts";
import { barePublish, bareReceive, type Scenario } from "./bare.ts";
import { publish, work } from "./ours.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, COUNT] = roundsAndJobs(3, 5_000);
/** Maximum number of unconfirmed publishes. */
const WINDOW = 100;

const broker = await startArtemis();
const { port } = broker;
const proxy = await atDistance(port);

/** Prints one row of results. The measured client connects to `viaPort`. */
async function row(title: string, viaPort: number, ours: Scenario, bare: Scenario): Promise<void> {
  const ratio = await ratioInTurn(
    ROUNDS,
    () => ours(port, COUNT, viaPort),
    () => bare(port, COUNT, viaPort),
  );
  report(`${title} / rhea`, ratio);
}

console.log(`Artemis on ${platform}, ${ROUNDS} rounds of ${COUNT} messages: times as fast`);
for (const [viaPort, where] of [[port, ""], [proxy.port, `, ${AWAY}`]] as const) {
  await row(
    `publish, ${WINDOW} unconfirmed${where}`,
    viaPort,
    publish(WINDOW),
    barePublish(WINDOW),
  );
  for (const concurrency of [50, 10]) {
    await row(
      `worker, ${concurrency} handlers${where}`,
      viaPort,
      work({ concurrency }),
      bareReceive,
    );
  }
  await row(`worker, 1 handler${where}`, viaPort, work({}), bareReceive);
}
await row("worker, 1 handler, prefetch 1,000", port, work({ prefetch: 1_000 }), bareReceive);
const busyWorker = work({ concurrency: 10 }, 5);
report(
  `10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => busyWorker(port, COUNT / 2, proxy.port),
    () => busyWorker(port, COUNT / 2, port),
  ),
);
await proxy.stop();
await broker.stop();
