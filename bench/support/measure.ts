/**
 * Compares the speed of two implementations by running them in alternating rounds, and prints the
 * results. `ratio` is for short synchronous functions, and `ratioInTurn` for asynchronous runs that
 * measure their own rate. Note that the two take their operands in opposite order.
 *
 * @module
 */

import process from "node:process";
import { median } from "./load.ts";

const globals = globalThis as { Deno?: unknown; Bun?: unknown };

/** The name of the JavaScript runtime: `deno`, `bun` or `node`. */
export const platform: string = globals.Deno ? "deno" : globals.Bun ? "bun" : "node";

// These settings apply only to `ratio`.
const ROUNDS = 40;
const ROUND_MS = 3;
const WARM_UP_MS = 60;

/** Receives every result, so that the engine cannot optimize the measured work away. */
let sink: unknown;

function meanCallTimeMs(work: () => unknown, callCount: number): number {
  const startMs = performance.now();
  for (let call = 0; call < callCount; call++) sink = work();
  return (performance.now() - startMs) / callCount;
}

/** Returns how many calls of `work` take about `ROUND_MS`. This also warms up the JIT compiler. */
function calibrateCallsPerRound(work: () => unknown): number {
  let calls = 1;
  for (let spentMs = 0;;) {
    const batchMs = meanCallTimeMs(work, calls) * calls;
    spentMs += batchMs;
    if (spentMs > WARM_UP_MS) return Math.max(1, Math.round((calls * ROUND_MS) / batchMs));
    if (batchMs < ROUND_MS) calls *= 2;
  }
}

/**
 * Returns the speed of `candidate` relative to `baseline`, so 2 means twice as fast. It alternates
 * between them and compares their fastest rounds, which reduces noise.
 */
export function ratio(baseline: () => unknown, candidate: () => unknown): number {
  const baselineCalls = calibrateCallsPerRound(baseline);
  const candidateCalls = calibrateCallsPerRound(candidate);
  let [bestBaselineMs, bestCandidateMs] = [Infinity, Infinity];
  for (let round = 0; round < ROUNDS; round++) {
    bestBaselineMs = Math.min(bestBaselineMs, meanCallTimeMs(baseline, baselineCalls));
    bestCandidateMs = Math.min(bestCandidateMs, meanCallTimeMs(candidate, candidateCalls));
  }
  return bestBaselineMs / bestCandidateMs;
}

/**
 * Returns the throughput of `candidate` relative to `baseline`, each of which returns its own rate.
 * The result is the median ratio of alternating rounds, after one warm-up round of each. If the
 * environment variable `BQ_BENCH_RATES` is set, this also prints the median rate of each side.
 */
export async function ratioInTurn(
  rounds: number,
  candidate: () => Promise<number>,
  baseline: () => Promise<number>,
): Promise<number> {
  // In each pair of rates, `own` is the candidate's and `base` is the baseline's.
  const ratePairs: { own: number; base: number }[] = [];
  for (let round = 0; round <= rounds; round++) {
    const pair = { base: await baseline(), own: await candidate() };
    if (round > 0) ratePairs.push(pair);
  }
  if (process.env.BQ_BENCH_RATES) {
    const medianRate = (side: "own" | "base"): number =>
      Number(median(ratePairs.map((pair) => pair[side])).toPrecision(3));
    console.log(`  rates of the next row: ${medianRate("own")} / ${medianRate("base")}`);
  }
  return median(ratePairs.map((pair) => pair.own / pair.base));
}

/** Times three single calls of `work`, and returns the fastest time in milliseconds. */
export function timeOnce(work: () => unknown): number {
  return Math.min(meanCallTimeMs(work, 1), meanCallTimeMs(work, 1), meanCallTimeMs(work, 1));
}

/** Prints one result. `docs/benchmarks.md` and `bench/README.md` have the current figures. */
export function report(title: string, value: number): void {
  console.log(`${title.padEnd(72)} ${value.toFixed(value >= 100 ? 0 : 2)}`);
}

/** Stores a result, so that the engine has to compute it. */
export function keep(result: unknown): void {
  sink = result;
}

/** Returns the last result. It exists so that engines cannot discard the stores to `sink`. */
export function lastResult(): unknown {
  return sink;
}
