/**
 * Measures publishing and the worker on Artemis beside rhea with its own defaults.
 *
 * @module
 */

import { startArtemis } from "../tests/fixtures/brokers/mod.ts";
import { barePublish, bareReceive, type Way } from "./artemis_bare.ts";
import { publish, work } from "./artemis_ours.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const WINDOW = 100;
const HANDLERS = 50;

const broker = await startArtemis();

async function line(title: string, own: Way, bare: Way): Promise<void> {
  const value = await ratioInTurn(
    ROUNDS,
    () => own(broker.port, JOBS),
    () => bare(broker.port, JOBS),
  );
  report(`${title} / rhea`, value);
}

console.log(`Artemis on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
await line(`publish, ${WINDOW} unconfirmed`, publish(WINDOW), barePublish(WINDOW));
await line(`worker, ${HANDLERS} handlers`, work({ concurrency: HANDLERS }), bareReceive);
await line("worker, 1 handler", work({}), bareReceive);
await line("worker, 1 handler, prefetch 1,000", work({ prefetch: 1_000 }), bareReceive);
await broker.stop();
