/**
 * Plays simulated histories of the runtime: `deno task sim --seeds 10000`, one of them again with
 * `--seed 1234`, and with `--trace` every step of it. `--from` is the first seed of many. With `--flow`
 * the workers pause, and have circuit breakers, rate limits, keys and batches. With `--features`
 * any of the features that touch a delivery meet: jobs, claims, limits, and stores that fail.
 * Unless `--from` is given, a fifth of those histories have a fair queue.
 *
 * @module
 */

import { mixedSeeds } from "../../tests/simulation/features/seeds.ts";
import { simulate } from "../../tests/simulation/history.ts";
import { commandOf } from "../../tests/simulation/report.ts";

const given = new Map<string, string>();
for (let i = 0; i < Deno.args.length; i++) {
  const arg = Deno.args[i]!;
  const next = Deno.args[i + 1];
  const isFlag = arg === "--trace" || arg === "--flow" || arg === "--features";
  given.set(arg, isFlag || next === undefined ? "" : next);
  if (!isFlag) i++;
}
const number = (name: string, otherwise: number): number => {
  const value = Number(given.get(name) ?? otherwise);
  if (Number.isSafeInteger(value) && value >= 0) return value;
  console.error(`Cannot simulate: ${name} must be a whole number, not '${given.get(name)}'`);
  Deno.exit(2);
};

const kind = given.has("--features") ? "features" : given.has("--flow") ? "flow" : "plain";
const one = given.has("--seed");
const first = number(one ? "--seed" : "--from", 1);
const count = one ? 1 : number("--seeds", 1_000);
const most = number("--failures", 1);
const isMixed = kind === "features" && !one && !given.has("--from");
const seeds = isMixed
  ? mixedSeeds().take(count)
  : Array.from({ length: count }, (_, at) => first + at);
const started = performance.now();
let failures = 0;
let steps = 0;
let played = 0;
for (const seed of seeds) {
  if (failures >= most) break;
  const history = await simulate(seed, given.has("--trace"), kind);
  played++;
  steps += history.steps;
  for (const line of history.trace) console.log(line);
  if (history.violations.length === 0) continue;
  failures++;
  if (!given.has("--trace")) {
    const { trace } = await simulate(seed, true, kind);
    console.log(most > 1 ? history.violations.join("\n") : trace.join("\n"));
  }
  console.log(`seed ${seed} breaks a rule; again: ${commandOf(seed, kind)}`);
}
const ms = performance.now() - started;
console.log(
  `${played} histories, ${steps} steps, ${failures} failures, ${(ms / played).toFixed(1)} ms each`,
);
Deno.exit(failures === 0 ? 0 : 1);
