/**
 * Implements `deno task sim --against <commit>`, which shows whether a refactoring has changed what
 * a worker does. It runs the same seeds on that commit and on the working tree, and lists each seed
 * whose trace differs.
 *
 * Each side runs its own `tests/simulation`, because the simulation imports internal files that a
 * refactoring may move. A change to the simulation itself therefore shows as a difference too.
 *
 * @module
 */

import type { HistoryKind } from "../../tests/simulation/simulated_broker.ts";
import { deno, type Finished, root, run } from "../shell.ts";

/** The time for all the seeds of one side. */
const TIMEOUT_MS = 3_600_000;

/** Prints the seeds whose traces differ, and returns their number. */
export async function compareTraces(
  commit: string,
  kind: HistoryKind,
  seeds: readonly number[],
): Promise<number> {
  const folder = await Deno.makeTempDir({ prefix: "bq-traces-" });
  try {
    const clone = `${folder}/clone/`;
    assertSucceeded(
      await run("git", ["clone", "--quiet", "--shared", "--no-checkout", root, clone]),
    );
    // The clone has other names for the branches, so resolve the commit here.
    const { stdout: id } = assertSucceeded(await run("git", ["rev-parse", `${commit}^{commit}`]));
    assertSucceeded(await run("git", ["checkout", "--quiet", id.trim()], { cwd: clone }));
    await Promise.all([
      writeTraces(clone, `${folder}/before`, kind, seeds),
      writeTraces(root, `${folder}/after`, kind, seeds),
    ]);
    let differentCount = 0;
    for (const seed of seeds) {
      const before = await Deno.readTextFile(`${folder}/before/${seed}`);
      const after = await Deno.readTextFile(`${folder}/after/${seed}`);
      if (before === after) continue;
      differentCount++;
      console.log(`seed ${seed} ${describeFirstDifference(before, after)}`);
    }
    console.log(`${seeds.length - differentCount} of ${seeds.length} traces are identical`);
    return differentCount;
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}

/** Describes the first step in which two different traces differ. */
export function describeFirstDifference(before: string, after: string): string {
  const [oldSteps, newSteps] = [before.split("\n"), after.split("\n")];
  const changedIndex = oldSteps.findIndex((step, index) => step !== newSteps[index]);
  const index = changedIndex < 0 ? oldSteps.length : changedIndex;
  return `differs at step ${index + 1}:\n` +
    `  - ${oldSteps[index] ?? "(end)"}\n` +
    `  + ${newSteps[index] ?? "(end)"}`;
}

async function writeTraces(
  checkout: string,
  folder: string,
  kind: HistoryKind,
  seeds: readonly number[],
): Promise<void> {
  await Deno.mkdir(folder);
  const flags = ["--allow-read", `--allow-write=${folder}`, "--allow-env=BQ_*"];
  const program = [
    `${root}tools/test/write_traces.ts`,
    checkout,
    folder,
    kind,
    ...seeds.map(String),
  ];
  const args = ["run", "--no-check", `--config=${checkout}deno.json`, ...flags, ...program];
  assertSucceeded(await deno(args, { cwd: checkout, timeoutMs: TIMEOUT_MS }));
}

function assertSucceeded(result: Finished): Finished {
  if (result.code !== 0) throw new Error(`Cannot compare traces: ${result.output}`);
  return result;
}
