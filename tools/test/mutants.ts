/**
 * Puts known faults into copies of the runtime, one at a time, and checks that the tests find each:
 * `deno task mutants`. The simulation has to find those of `tests/simulation/mutants.ts`, and one unit test file each of
 * those of `tests/runtime/traits/mutants.ts`.
 *
 * `--only` takes the faults whose name, symbol or test file contains a text. `--seeds` bounds the search of the
 * simulation, and `--jobs` is the number of processes. It prints a line for each fault, and fails when one survives.
 *
 * @module
 */

import { TRAIT_MUTANTS } from "../../tests/runtime/traits/mutants.ts";
import { FEATURE_MUTANTS } from "../../tests/simulation/features/mutants.ts";
import { FLOW_MUTANTS } from "../../tests/simulation/flow/mutants.ts";
import { MUTANTS } from "../../tests/simulation/mutants.ts";
import {
  type SimulationMutant,
  type TraitMutant,
  withFault,
} from "../../tests/simulation/with_fault.ts";
import { deno, type Finished, root } from "../shell.ts";

type AnyMutant = SimulationMutant | TraitMutant;

/** The result of one fault, with the test or the rule that found it, or else the reason why none did. */
interface Verdict {
  readonly isKilled: boolean;
  readonly detail: string;
}

/** The files that the simulation and the unit tests need. */
const COPIED = [
  "cli/deno.json",
  "core",
  "features",
  "gdpr",
  "internal",
  "otel",
  "outbox",
  "runtime",
  "transports",
  "tests/contract",
  "tests/fixtures",
  "tests/runtime",
  "tests/simulation",
  "tools/test/sim.ts",
  "deno.json",
  "mod.ts",
  "types.ts",
];

/** Seeds for one fault. */
const SEEDS = 20_000;
/** The machine of CI has two cores. */
const JOBS = 2;
/** The timeout of one search, in milliseconds. */
const SEARCH_TIMEOUT_MS = 600_000;
/** The timeout of one test file, in milliseconds. It is shorter than that of a test, so a hang is no failed test. */
const TEST_TIMEOUT_MS = 60_000;

const option = (name: string): string | undefined => {
  const at = Deno.args.indexOf(name);
  return at < 0 ? undefined : Deno.args[at + 1];
};

const seeds = Number(option("--seeds") ?? SEEDS);
const jobs = Number(option("--jobs") ?? JOBS);
const only = option("--only") ?? "";
const chosen = [...MUTANTS, ...TRAIT_MUTANTS].filter((mutant: AnyMutant) =>
  [mutant.name, mutant.symbol, "killedBy" in mutant ? mutant.killedBy : "tests/simulation"]
    .some((text) => text.includes(only))
);
if (![seeds, jobs, chosen.length].every((count) => Number.isSafeInteger(count) && count > 0)) {
  console.error(`Cannot search: ${seeds} seeds for ${chosen.length} faults in ${jobs} processes`);
  Deno.exit(2);
}

/** The runs without a fault, by their arguments. What fails without a fault proves nothing with one. */
const baselines = new Map<string, Promise<Finished>>();
const failures: string[] = [];
const waiting = chosen.values();
await Promise.all(Array.from({ length: Math.min(jobs, chosen.length) }, checkInCopy));
for (const failure of failures) console.log(`\n${failure}`);
console.log(`\n${chosen.length - failures.length} passed, ${failures.length} failed`);
Deno.exit(failures.length === 0 ? 0 : 1);

/** Takes faults until none is left. */
async function checkInCopy(): Promise<void> {
  const copy = await Deno.makeTempDir({ prefix: "bq-mutants-" });
  try {
    for (const path of COPIED) await copyTree(`${root}${path}`, `${copy}/${path}`);
    for (const mutant of waiting) {
      const { isKilled, detail } =
        await ("killedBy" in mutant ? runTests(copy, mutant) : simulate(copy, mutant))
          .catch((error: Error) => ({ isKilled: false, detail: error.message }));
      const title = `${mutant.name} (${mutant.symbol})`;
      console.log(isKilled ? `ok     ${title}: ${detail}` : `FAILED ${title}`);
      if (!isKilled) failures.push(`FAILED ${title}: ${detail}`);
    }
  } finally {
    await Deno.remove(copy, { recursive: true });
  }
}

/** Only a test that fails kills a fault. A file that does not load or does not end shows nothing. */
async function runTests(copy: string, mutant: TraitMutant): Promise<Verdict> {
  const { killedBy } = mutant;
  const args = ["test", "--no-check", "--fail-fast", killedBy];
  const run = (): Promise<Finished> => deno(args, { cwd: copy, timeoutMs: TEST_TIMEOUT_MS });
  if (!baselines.has(killedBy)) baselines.set(killedBy, run());
  const baseline = await baselines.get(killedBy)!;
  if (baseline.code !== 0) throw new Error(`${killedBy} fails without it:\n${baseline.output}`);
  const { code, output } = await withMutant(copy, mutant, run);
  if (code === 0) return { isKilled: false, detail: `it survives ${killedBy}` };
  const title = /^(.+) \.\.\. FAILED/m.exec(output)?.[1];
  // A `ReferenceError` means that the fault uses a name which the runtime no longer has.
  const hasRun = /^FAILED \| \d+ passed/m.test(output) && !output.includes("ReferenceError");
  if (title === undefined || !hasRun) throw new Error(`cannot run ${killedBy}:\n${output}`);
  return { isKilled: true, detail: title };
}

/** Plays the seed that the fault remembers, and searches only if that breaks no rule. */
function simulate(copy: string, mutant: SimulationMutant): Promise<Verdict> {
  const sim = ["run", "--no-check", "--allow-env=BQ_*", "tools/test/sim.ts"];
  if (FLOW_MUTANTS.includes(mutant)) sim.push("--flow");
  if (FEATURE_MUTANTS.includes(mutant)) sim.push("--features");
  const play = (...args: string[]): Promise<Finished> =>
    deno([...sim, ...args], { cwd: copy, timeoutMs: SEARCH_TIMEOUT_MS });
  return withMutant(copy, mutant, async () => {
    const first = mutant.seed === undefined ? undefined : await play("--seed", `${mutant.seed}`);
    const { code, output } = first?.code ? first : await play("--seeds", `${seeds}`);
    if (code === 0) return { isKilled: false, detail: `it survives ${seeds} seeds` };
    const rule = /BROKEN +(.*?): /.exec(output)?.[1];
    const seed = /^seed (\d+) breaks/m.exec(output)?.[1];
    if (rule === undefined || seed === undefined || output.includes("ReferenceError")) {
      throw new Error(`cannot run the simulation:\n${output}`);
    }
    const advice = Number(seed) === mutant.seed ? "" : `; give the fault 'seed: ${seed}'`;
    return { isKilled: true, detail: `seed ${seed} breaks '${rule}'${advice}` };
  });
}

/** Does some work while the fault is in the copy. */
async function withMutant<T>(copy: string, mutant: AnyMutant, work: () => Promise<T>): Promise<T> {
  const path = `${copy}/${mutant.file}`;
  const original = await Deno.readTextFile(path);
  await Deno.writeTextFile(path, withFault(mutant, original));
  try {
    return await work();
  } finally {
    await Deno.writeTextFile(path, original);
  }
}

async function copyTree(from: string, to: string): Promise<void> {
  const { isDirectory } = await Deno.stat(from);
  if (!isDirectory) {
    await Deno.mkdir(to.slice(0, to.lastIndexOf("/")), { recursive: true });
    return await Deno.copyFile(from, to);
  }
  await Deno.mkdir(to, { recursive: true });
  for await (const { name } of Deno.readDir(from)) {
    await copyTree(`${from}/${name}`, `${to}/${name}`);
  }
}
