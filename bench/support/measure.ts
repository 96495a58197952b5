/**
 * Measures two ways in turn, and reports the result.
 *
 * @module
 */

import process from "node:process";
import { median } from "./load.ts";

const globals = globalThis as { Deno?: unknown; Bun?: unknown };

/** The name of this platform. */
export const platform: string = globals.Deno ? "deno" : globals.Bun ? "bun" : "node";

const ROUNDS = 40;
const ROUND_MS = 3;
const WARM_MS = 60;

let sink: unknown;

/** Time of one call, in milliseconds, over `calls` calls. */
function timeOf(work: () => unknown, calls: number): number {
  const start = performance.now();
  for (let call = 0; call < calls; call++) sink = work();
  return (performance.now() - start) / calls;
}

/**
 * Returns the number of calls of `work` that fill a round. Counting them also warms up the
 * compiler.
 */
function callsOf(work: () => unknown): number {
  let calls = 1;
  for (let spent = 0;;) {
    const total = timeOf(work, calls) * calls;
    spent += total;
    if (spent > WARM_MS) return Math.max(1, Math.round((calls * ROUND_MS) / total));
    if (total < ROUND_MS) calls *= 2;
  }
}

/**
 * Returns the speed of `own` relative to `base`. It alternates them and compares their fastest
 * rounds, which reduces noise.
 */
export function ratio(base: () => unknown, own: () => unknown): number {
  const baseCalls = callsOf(base);
  const ownCalls = callsOf(own);
  let [fastestBase, fastestOwn] = [Infinity, Infinity];
  for (let round = 0; round < ROUNDS; round++) {
    fastestBase = Math.min(fastestBase, timeOf(base, baseCalls));
    fastestOwn = Math.min(fastestOwn, timeOf(own, ownCalls));
  }
  return fastestBase / fastestOwn;
}

/**
 * Returns the throughput of `own` relative to `base`: the median of alternating rounds, after one
 * round of each to warm up. With `BQ_BENCH_RATES` it also prints the median rate of each side.
 */
export async function ratioInTurn(
  rounds: number,
  own: () => Promise<number>,
  base: () => Promise<number>,
): Promise<number> {
  const pairs: { own: number; base: number }[] = [];
  for (let round = 0; round <= rounds; round++) {
    const pair = { base: await base(), own: await own() };
    if (round > 0) pairs.push(pair);
  }
  if (process.env.BQ_BENCH_RATES) {
    const rate = (side: "own" | "base"): number =>
      Number(median(pairs.map((pair) => pair[side])).toPrecision(3));
    console.log(`  rates of the next row: ${rate("own")} / ${rate("base")}`);
  }
  return median(pairs.map((pair) => pair.own / pair.base));
}

/** The fastest of three calls, in milliseconds. */
export function timeOnce(work: () => unknown): number {
  return Math.min(timeOf(work, 1), timeOf(work, 1), timeOf(work, 1));
}

/** Prints a figure under the title of its row in `docs/contributing/benchmarks.md`. */
export function report(title: string, value: number): void {
  console.log(`${title.padEnd(72)} ${value.toFixed(value >= 100 ? 0 : 2)}`);
}

/** Stores a result, so that the engine has to compute it. */
export function keep(result: unknown): void {
  sink = result;
}

/** Keeps the engines from dropping the work. */
export function lastResult(): unknown {
  return sink;
}
