/**
 * Measures publishing and the worker on Artemis beside rhea with its own defaults: on loopback, and with the broker at a distance.
 *
 * @module
 */

import { startArtemis } from "../../tests/fixtures/brokers/mod.ts";
import { barePublish, bareReceive, type Way } from "./bare.ts";
import { publish, work } from "./ours.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const WINDOW = 100;

const broker = await startArtemis();
const { port } = broker;
const distant = await atDistance(port);

async function line(title: string, via: number, own: Way, bare: Way): Promise<void> {
  const value = await ratioInTurn(ROUNDS, () => own(port, JOBS, via), () => bare(port, JOBS, via));
  report(`${title} / rhea`, value);
}

console.log(`Artemis on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (const [via, where] of [[port, ""], [distant.port, `, ${AWAY}`]] as const) {
  await line(`publish, ${WINDOW} unconfirmed${where}`, via, publish(WINDOW), barePublish(WINDOW));
  for (const concurrency of [50, 10]) {
    await line(`worker, ${concurrency} handlers${where}`, via, work({ concurrency }), bareReceive);
  }
  await line(`worker, 1 handler${where}`, via, work({}), bareReceive);
}
await line("worker, 1 handler, prefetch 1,000", port, work({ prefetch: 1_000 }), bareReceive);
const busy = work({ concurrency: 10 }, 5);
report(
  `10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => busy(port, JOBS / 2, distant.port),
    () => busy(port, JOBS / 2, port),
  ),
);
await distant.stop();
await broker.stop();
