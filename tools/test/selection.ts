/**
 * Turns the command line of `deno task test` into a list of jobs, and orders them. `main.ts`
 * describes the runs and the arguments.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { type Runner, RUNNERS, TEST_FILES, UNIT_TESTS } from "./runners.ts";
import { root } from "../shell.ts";

/** One test process: a file on a runner. `target` may instead name a group of files, or a task. */
export interface Job {
  readonly runner: Runner;
  readonly target: string;
}

/** The size of a run. `quick` and `rest` together make up `short`. */
export type RunName = "quick" | "rest" | "short" | "long";

/** The run and the jobs that a command line selects. */
export interface Selection {
  readonly run: RunName;
  readonly jobs: readonly Job[];
}

const RUN_FLAGS: ReadonlyMap<string, RunName> = new Map([
  ["--quick", "quick"],
  ["--rest", "rest"],
  ["--short", "short"],
  ["--all", "long"],
]);

/**
 * Parses a command line of the form `[run flag] [runner names] [-- paths]`. With none of these, it
 * selects the quick run. With runners or paths but no flag, it selects from the long run.
 *
 * @param brokers The brokers whose URL is set. Their transport suites move from `rest` to `quick`.
 * @throws {Error} If an argument is unknown, or no test file matches.
 */
export function select(args: readonly string[], brokers: readonly string[] = []): Selection {
  const separatorIndex = args.includes("--") ? args.indexOf("--") : args.length;
  // `--fresh` does not affect the selection. `main.ts` reads it.
  const words = args.slice(0, separatorIndex).filter((word) => word !== "--fresh");
  const paths = args.slice(separatorIndex + 1).map((path) => path.replace(/^\.\/|\/$/g, ""));
  const runnerNames = words.filter((word) => !RUN_FLAGS.has(word));
  const flags = words.filter((word) => RUN_FLAGS.has(word));

  const knownNames = RUNNERS.map(({ name }) => name);
  const unknownName = runnerNames.find((name) => !knownNames.includes(name));
  if (unknownName !== undefined) {
    throw new Error(
      `Cannot run '${unknownName}': choose from ${[...RUN_FLAGS.keys(), ...knownNames].join(", ")}`,
    );
  }
  if (flags.length > 1) throw new Error(`Cannot run '${flags.join(" ")}': choose one of them`);

  const run = RUN_FLAGS.get(flags[0] ?? "") ??
    (runnerNames.length + paths.length === 0 ? "quick" : "long");
  const jobs = listJobs(runnerNames, paths, run !== "long").filter((job) =>
    run === "quick" ? isInQuickRun(job, brokers) : run !== "rest" || !isInQuickRun(job, brokers)
  );
  if (jobs.length === 0) throw new Error(`Cannot run '${args.join(" ")}': no test file fits`);
  return { run, jobs };
}

/** Returns the path of a broker's transport suite. */
export function suitePath(broker: string): string {
  return `tests/transports/${broker}/suite_test.ts`;
}

function isInQuickRun({ runner, target: file }: Job, brokers: readonly string[]): boolean {
  const level = file.startsWith(UNIT_TESTS) ? "unit" : TEST_FILES.get(file)?.level;
  if (level === "unit") return true;
  // When Redis's URL is set, the quick run does not install Redis. A file that must start its own
  // server therefore moves to `rest`.
  if (level === "quick") return !(brokers.includes("redis") && startsOwnRedis(file));
  return runner.name === "deno" && brokers.map(suitePath).includes(file);
}

function startsOwnRedis(file: string): boolean {
  return Deno.readTextFileSync(root + file).includes("absentRedis({ own: true })");
}

function listJobs(runners: readonly string[], paths: readonly string[], isShort: boolean): Job[] {
  // Given paths but no runner, run each file once: on Deno, or on Node if it drives a browser.
  const runsFilesOnce = runners.length === 0 && paths.length > 0;
  const selectedNames = runsFilesOnce ? ["deno", "node"] : runners;
  return RUNNERS.filter(({ name }) => selectedNames.length === 0 || selectedNames.includes(name))
    .flatMap((runner) =>
      listFiles(runner, paths, isShort).map((file) => ({ runner, target: file }))
    )
    .filter(({ runner, target: file }) => {
      if (TEST_FILES.get(file)?.browser) return runner.platform === "node";
      return !runsFilesOnce || runner.name === "deno";
    });
}

/** Expands the command line's paths into a runner's jobs. With no paths, returns all its jobs. */
function listFiles(runner: Runner, paths: readonly string[], isShort: boolean): readonly string[] {
  if (paths.length === 0) return runner.jobs(isShort);
  // These runners take names that are not test files, such as a Markdown page or a task.
  if (runner.name === "doc" || runner.name === "task") return paths;
  if (runner.name === "plain" && paths.join() === UNIT_TESTS) return runner.jobs(isShort);
  return paths.flatMap((path) =>
    path.endsWith(".ts") || runner.jobs(isShort).includes(path)
      ? [path]
      : testFilesIn(path, isShort)
  );
}

/** Lists a folder's test files. Live tests are skipped, because they use a real cloud account. */
function testFilesIn(folder: string, isShort: boolean): string[] {
  return filesIn(folder, "_test.ts").filter((file) => {
    const level = TEST_FILES.get(file)?.level;
    return level !== "live" && !(isShort && level === "long");
  });
}

/**
 * Spreads each folder's jobs evenly over the run, so that CPU-bound tests run alongside tests that
 * mostly wait. A job's sort key, `place`, is its relative position in its folder, from 0 to 1. A
 * small offset per folder, less than half the gap between its jobs, staggers the folders.
 */
function interleaveFolders(jobs: readonly Job[]): Job[] {
  const folders = [...Map.groupBy(jobs, ({ target: file }) => folderOf(file)).values()];
  return folders
    .flatMap((group, folderIndex) =>
      group.map((job, index) => ({
        job,
        place: (index + folderIndex / folders.length / 2) / group.length,
      }))
    )
    .sort((left, right) => left.place - right.place)
    .map(({ job }) => job);
}

/** Puts slow files and groups of files first, so that the run does not end waiting for one. */
export function slowestFirst(jobs: readonly Job[]): Job[] {
  // A job that is not a single test file has no tags, so it ranks as slow.
  const rank = ({ target: file }: Job): number => TEST_FILES.get(file)?.slow === false ? 1 : 0;
  return interleaveFolders(jobs).sort((left, right) => rank(left) - rank(right));
}

function folderOf(file: string): string {
  return file.split("/").slice(0, -1).join("/");
}
