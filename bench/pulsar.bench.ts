/**
 * Measures publishing and the worker on Pulsar beside a bare WebSocket loop that does the same, and
 * beside the native client of Python, in the same run and in turn. Only the ratios mean something;
 * allow a tenth for noise.
 *
 * Run `deno bench -A bench/pulsar.bench.ts`, `bun bench/pulsar.bench.ts` or
 * `node bench/pulsar.bench.ts`. `BQ_BENCH_ROUNDS` (5) says how often everything is measured,
 * `BQ_BENCH_JOBS` (10,000) how many messages are published; a worker gets a tenth.
 *
 * @module
 */

import process from "node:process";
import { startPulsar } from "../tests/fixtures/brokers/mod.ts";
import { absentPython } from "../tests/fixtures/interop/python.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { barePublish, bareReceive, native, type Way } from "./pulsar_bare.ts";
import { publish, work } from "./pulsar_ours.ts";

const ROUNDS = Number(process.env["BQ_BENCH_ROUNDS"] ?? 5);
const JOBS = Number(process.env["BQ_BENCH_JOBS"] ?? 10_000);
const WINDOW = 100;

const broker = await startPulsar();

/** Reports the speed of `own` divided by the speed of `base`. */
async function line(
  name: string,
  count: number,
  own: Way,
  base: Way,
  goal?: number,
): Promise<void> {
  const rounds = goal === undefined ? 1 : ROUNDS;
  const value = await ratioInTurn(rounds, () => own(broker, count), () => base(broker, count));
  report(name, "", value, goal);
}

console.log(`@bq/pulsar on ${platform}, ${ROUNDS} rounds of ${JOBS} messages; times as fast`);
const publishes = `publish, ${WINDOW} unconfirmed`;
const worker = `worker, ${WINDOW} handlers`;
const prefetching = `worker, receiver queue of ${WINDOW}`;
await line(`${publishes} / bare WebSocket`, JOBS, publish(WINDOW), barePublish(WINDOW), 0.8);
await line(`${worker} / bare WebSocket`, JOBS / 10, work(WINDOW), bareReceive(WINDOW), 0.8);
await line(`${prefetching} / of 0`, JOBS / 10, work(WINDOW, WINDOW), work(WINDOW));
if (process.env["BQ_BENCH_NATIVE"] !== "0" && !await absentPython("pulsar")) {
  await line(`${publishes} / Python's native client`, JOBS, publish(WINDOW), native("publish"));
  await line(`${worker} / Python's native client`, JOBS / 10, work(WINDOW), native("receive"));
}

await broker.stop();
process.exit(0);
