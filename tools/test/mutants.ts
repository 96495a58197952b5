/**
 * Mutation testing (`deno task mutants`): checks that the tests notice known bugs.
 *
 * A _mutant_ is a small faulty edit, which is applied to a temporary copy of the source. It is
 * _killed_ if a test fails as a result, and otherwise _survives_, which fails this task.
 *
 * - A mutant in `tests/simulation/mutants.ts` must make the simulation break one of its rules.
 * - A mutant in `tests/runtime/traits/mutants.ts` must fail the unit test file in its `killedBy`.
 *
 * `--only` selects the mutants whose name, symbol or test file contains the given text. `--seeds`
 * limits how many seeds the simulation tries, and `--jobs` sets the number of processes.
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

/** The outcome for one mutant. `detail` names the test or rule that killed it, or why none did. */
interface Verdict {
  readonly isKilled: boolean;
  readonly detail: string;
}

/** The files that the simulation and the unit tests need. */
const COPIED_PATHS = [
  "cli/deno.json",
  "core",
  "features",
  "gdpr",
  "internal",
  "nestjs/deno.json",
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

const DEFAULT_SEEDS_PER_MUTANT = 20_000;
/** The CI machine has two cores. */
const DEFAULT_JOBS = 2;
/** Timeout for one run of the simulation, over all of its seeds. */
const SIM_TIMEOUT_MS = 600_000;
/** Shorter than a test's own timeout, so that a hang does not count as a failed test. */
const TEST_FILE_TIMEOUT_MS = 60_000;

const readOption = (name: string): string | undefined => {
  const index = Deno.args.indexOf(name);
  return index < 0 ? undefined : Deno.args[index + 1];
};

const seeds = Number(readOption("--seeds") ?? DEFAULT_SEEDS_PER_MUTANT);
const jobs = Number(readOption("--jobs") ?? DEFAULT_JOBS);
const filterText = readOption("--only") ?? "";
const mutants = [...MUTANTS, ...TRAIT_MUTANTS].filter((mutant: AnyMutant) =>
  [mutant.name, mutant.symbol, "killedBy" in mutant ? mutant.killedBy : "tests/simulation"]
    .some((text) => text.includes(filterText))
);
if (![seeds, jobs, mutants.length].every((n) => Number.isSafeInteger(n) && n > 0)) {
  console.error(`Cannot search: ${seeds} seeds for ${mutants.length} faults in ${jobs} processes`);
  Deno.exit(2);
}

/** Each test file's run on the unchanged source, which must pass for a kill to mean anything. */
const baselines = new Map<string, Promise<Finished>>();
const failures: string[] = [];
/** One iterator, shared by all workers, so that each mutant is checked once. */
const uncheckedMutants = mutants.values();
await Promise.all(Array.from({ length: Math.min(jobs, mutants.length) }, runWorker));
for (const failure of failures) console.log(`\n${failure}`);
console.log(`\n${mutants.length - failures.length} passed, ${failures.length} failed`);
Deno.exit(failures.length === 0 ? 0 : 1);

/** Checks mutants one at a time, in this worker's own copy of the source, until none remain. */
async function runWorker(): Promise<void> {
  const copy = await Deno.makeTempDir({ prefix: "bq-mutants-" });
  try {
    for (const path of COPIED_PATHS) await copyTree(`${root}${path}`, `${copy}/${path}`);
    for (const mutant of uncheckedMutants) {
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

/** Only a failed test kills a mutant. If the file fails to load or hangs, this throws instead. */
async function runTests(copy: string, mutant: TraitMutant): Promise<Verdict> {
  const { killedBy } = mutant;
  const args = ["test", "--no-check", "--fail-fast", killedBy];
  const run = (): Promise<Finished> => deno(args, { cwd: copy, timeoutMs: TEST_FILE_TIMEOUT_MS });
  if (!baselines.has(killedBy)) baselines.set(killedBy, run());
  const baseline = await baselines.get(killedBy)!;
  if (baseline.code !== 0) throw new Error(`${killedBy} fails without it:\n${baseline.output}`);
  const { code, output } = await withMutant(copy, mutant, run);
  if (code === 0) return { isKilled: false, detail: `it survives ${killedBy}` };
  const failedTest = /^(.+) \.\.\. FAILED/m.exec(output)?.[1];
  // A `ReferenceError` means that the mutant is stale: it uses a name that no longer exists.
  const isValidRun = /^FAILED \| \d+ passed/m.test(output) && !output.includes("ReferenceError");
  if (failedTest === undefined || !isValidRun) {
    throw new Error(`cannot run ${killedBy}:\n${output}`);
  }
  return { isKilled: true, detail: failedTest };
}

/** Replays the seed that killed the mutant before, if any. If it survives, tries other seeds. */
function simulate(copy: string, mutant: SimulationMutant): Promise<Verdict> {
  const simArgs = ["run", "--no-check", "--allow-env=BQ_*", "tools/test/sim.ts"];
  if (FLOW_MUTANTS.includes(mutant)) simArgs.push("--flow");
  if (FEATURE_MUTANTS.includes(mutant)) simArgs.push("--features");
  const runSim = (...args: string[]): Promise<Finished> =>
    deno([...simArgs, ...args], { cwd: copy, timeoutMs: SIM_TIMEOUT_MS });
  return withMutant(copy, mutant, async () => {
    const replay = mutant.seed === undefined ? undefined : await runSim("--seed", `${mutant.seed}`);
    const { code, output } = replay?.code ? replay : await runSim("--seeds", `${seeds}`);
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

/** Applies the mutant to the copy, runs `work`, and restores the file. */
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
