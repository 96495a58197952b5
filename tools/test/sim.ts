/**
 * The entry point of `deno task sim`. Runs the real runtime against a simulated broker and clock.
 * Each seed determines one _history_ (a simulated run), which fails if it breaks an invariant.
 *
 * - `--seeds 10000` runs that many histories, starting at the seed `--from`.
 * - `--seed 1234` replays one history, and `--trace` prints every step.
 * - `--failures 50` stops after that many failed histories, instead of after the first.
 * - `--against main` compares the traces with those of a commit: see `compare_traces.ts`.
 * - `--flow` adds pauses, circuit breakers, rate limits, keys and batches to the workers.
 * - `--features` combines the features that affect a delivery: jobs, claims, limits and failing
 *   stores. Unless `--from` is given, a fifth of these histories have a fair queue, a tenth have
 *   a shared cap, a tenth have `priority`, and three in ten use the default `retry.baseMs` and
 *   `deadLetter`.
 *
 * With `--features`, `--from 2000001` runs only fleets of fair workers, `--from 3000001` only
 * workers that share a cap, `--from 4000001` only queues in an order, and `--from 5000001` only
 * those with a shared cap and a shared rate too. From 6000001 on, all rate limits are shared, and
 * half of the stores cannot book.
 *
 * The long run has `--seeds 10000`, `--features --seeds 10000` and `--flow --seeds 3000`. The short
 * run uses a twentieth of the seeds.
 *
 * @module
 */

import { mixedSeeds } from "../../tests/simulation/features/seeds.ts";
import { simulate } from "../../tests/simulation/history.ts";
import { replayCommand } from "../../tests/simulation/report.ts";

const options = new Map<string, string>();
for (let i = 0; i < Deno.args.length; i++) {
  const arg = Deno.args[i]!;
  const nextArg = Deno.args[i + 1];
  const isFlag = arg === "--trace" || arg === "--flow" || arg === "--features";
  options.set(arg, isFlag || nextArg === undefined ? "" : nextArg);
  if (!isFlag) i++;
}
const readInteger = (name: string, fallback: number): number => {
  const value = Number(options.get(name) ?? fallback);
  if (Number.isSafeInteger(value) && value >= 0) return value;
  console.error(`Cannot simulate: ${name} must be a whole number, not '${options.get(name)}'`);
  Deno.exit(2);
};

const kind = options.has("--features") ? "features" : options.has("--flow") ? "flow" : "plain";
const isSingleSeed = options.has("--seed");
const firstSeed = readInteger(isSingleSeed ? "--seed" : "--from", 1);
const seedCount = isSingleSeed ? 1 : readInteger("--seeds", 1_000);
const maxFailures = readInteger("--failures", 1);
// Only very high seeds have a fair queue, so counting up from 1 would not test one.
const mixesSeedRanges = kind === "features" && !isSingleSeed && !options.has("--from");
const seeds = mixesSeedRanges
  ? mixedSeeds().take(seedCount)
  : Array.from({ length: seedCount }, (_, index) => firstSeed + index);
const otherCommit = options.get("--against");
if (otherCommit !== undefined) {
  // Mutation tests run this file in a copy that has no other tools.
  const { compareTraces } = await import("./compare_traces.ts");
  Deno.exit(await compareTraces(otherCommit, kind, [...seeds]) === 0 ? 0 : 1);
}
const startedAtMs = performance.now();
let failureCount = 0;
let stepCount = 0;
let historyCount = 0;
for (const seed of seeds) {
  if (failureCount >= maxFailures) break;
  const history = await simulate(seed, options.has("--trace"), kind);
  historyCount++;
  stepCount += history.steps;
  for (const line of history.trace) console.log(line);
  if (history.violations.length === 0) continue;
  failureCount++;
  if (!options.has("--trace")) {
    // Tracing was off, so replay the seed to get the steps that led to the failure. If `--failures`
    // is above 1, only the violations are printed.
    const { trace } = await simulate(seed, true, kind);
    console.log(maxFailures > 1 ? history.violations.join("\n") : trace.join("\n"));
  }
  console.log(`seed ${seed} breaks a rule; again: ${replayCommand(seed, kind)}`);
}
const elapsedMs = performance.now() - startedAtMs;
console.log(
  `${historyCount} histories, ${stepCount} steps, ${failureCount} failures, ${
    (elapsedMs / historyCount).toFixed(1)
  } ms each`,
);
Deno.exit(failureCount === 0 ? 0 : 1);
