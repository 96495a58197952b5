/**
 * Measures publishing and the worker on Pulsar beside a bare WebSocket loop and Python's native client.
 *
 * @module
 */

import { startPulsar } from "../tests/fixtures/brokers/mod.ts";
import { absentPython } from "../tests/fixtures/interop/python.ts";
import { barePublish, bareReceive, nativeReceive, type Way } from "./pulsar_bare.ts";
import { publish, work } from "./pulsar_ours.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(5, 10_000);
const WINDOW = 100;

const broker = await startPulsar();

async function line(
  title: string,
  rounds: number,
  count: number,
  own: Way,
  base: Way,
): Promise<void> {
  report(title, await ratioInTurn(rounds, () => own(broker, count), () => base(broker, count)));
}

console.log(`Pulsar on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
const publishes = `publish, ${WINDOW} unconfirmed`;
const worker = `worker, ${WINDOW} handlers`;
const few = JOBS / 10;
await line(`${publishes} / bare WebSocket`, ROUNDS, JOBS, publish(WINDOW), barePublish(WINDOW));
await line(`${worker} / bare WebSocket`, ROUNDS, few, work(WINDOW), bareReceive(WINDOW));
await line(
  `worker, receiver queue of ${WINDOW} / of 0`,
  1,
  few,
  work(WINDOW, WINDOW),
  work(WINDOW),
);
if (!await absentPython("pulsar")) {
  await line(`${worker} / Python's native client`, 1, few, work(WINDOW), nativeReceive);
}
await broker.stop();
