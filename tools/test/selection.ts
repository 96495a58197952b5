/**
 * Chooses the jobs of a test run from its command line, and puts them in order.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { type Runner, RUNNERS, TEST_FILES, UNIT_TESTS } from "./runners.ts";
import { root } from "../shell.ts";

/** One file on one runner. */
export interface Job {
  readonly runner: Runner;
  readonly file: string;
}

/** A run. `quick` and `rest` are the two parts of `short`. */
export type RunName = "quick" | "rest" | "short" | "long";

/** The run that a command line asks for. */
export interface Selection {
  readonly run: RunName;
  readonly jobs: readonly Job[];
}

const RUNS: ReadonlyMap<string, RunName> = new Map([
  ["--quick", "quick"],
  ["--rest", "rest"],
  ["--short", "short"],
  ["--all", "long"],
]);

/**
 * Reads a command line.
 *
 * @param brokers The brokers whose URL is set. Their suites move from the rest into the quick run.
 * @throws {Error} when an argument is unknown, or no test file fits.
 */
export function select(args: readonly string[], brokers: readonly string[] = []): Selection {
  const separator = args.includes("--") ? args.indexOf("--") : args.length;
  const words = args.slice(0, separator).filter((word) => word !== "--fresh");
  const paths = args.slice(separator + 1).map((path) => path.replace(/^\.\/|\/$/g, ""));
  const names = words.filter((word) => !RUNS.has(word));
  const flags = words.filter((word) => RUNS.has(word));

  const known = RUNNERS.map(({ name }) => name);
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new Error(`Cannot run '${unknown}': choose of ${[...RUNS.keys(), ...known].join(", ")}`);
  }
  if (flags.length > 1) throw new Error(`Cannot run '${flags.join(" ")}': choose one of them`);

  const run = RUNS.get(flags[0] ?? "") ?? (names.length + paths.length === 0 ? "quick" : "long");
  const jobs = jobsOf(names, paths, run !== "long").filter((job) =>
    run === "quick" ? isQuick(job, brokers) : run !== "rest" || !isQuick(job, brokers)
  );
  if (jobs.length === 0) throw new Error(`Cannot run '${args.join(" ")}': no test file fits`);
  return { run, jobs };
}

/** Returns the file with a broker's transport suite. */
export function suiteOf(broker: string): string {
  return `tests/transports/${broker}/suite_test.ts`;
}

function isQuick({ runner, file }: Job, brokers: readonly string[]): boolean {
  const level = file.startsWith(UNIT_TESTS) ? "unit" : TEST_FILES.get(file)?.level;
  if (level === "unit") return true;
  // A Redis whose URL is set is not installed, so a file that must start its own belongs to the rest.
  if (level === "quick") return !(brokers.includes("redis") && startsOwnRedis(file));
  return runner.name === "deno" && brokers.map(suiteOf).includes(file);
}

function startsOwnRedis(file: string): boolean {
  return Deno.readTextFileSync(root + file).includes("absentRedis({ own: true })");
}

function jobsOf(names: readonly string[], paths: readonly string[], isShort: boolean): Job[] {
  // Without a runner's name, each of the given files runs once: on Deno, or on Node if it drives a browser.
  const runsOnce = names.length === 0 && paths.length > 0;
  const chosen = runsOnce ? ["deno", "node22"] : names;
  return RUNNERS.filter(({ name }) => chosen.length === 0 || chosen.includes(name))
    .flatMap((runner) => filesOf(runner, paths, isShort).map((file) => ({ runner, file })))
    .filter(({ runner, file }) => {
      if (TEST_FILES.get(file)?.browser) return runner.platform.startsWith("node");
      return !runsOnce || runner.name === "deno";
    });
}

function filesOf(runner: Runner, paths: readonly string[], isShort: boolean): readonly string[] {
  if (paths.length === 0) return runner.files(isShort);
  if (runner.name === "doc" || runner.name === "task") return paths;
  if (runner.name === "plain" && paths.join() === UNIT_TESTS) return runner.files(isShort);
  return paths.flatMap((path) =>
    path.endsWith(".ts") || runner.files(isShort).includes(path)
      ? [path]
      : filesIn(path, "_test.ts").filter((file) =>
        !isShort || TEST_FILES.get(file)?.level !== "long"
      )
  );
}

/** Spreads each folder over the whole run, so that files which compute run beside files which wait. */
function mixed(jobs: readonly Job[]): Job[] {
  const folders = [...Map.groupBy(jobs, ({ file }) => folderOf(file)).values()];
  return folders
    .flatMap((own, n) =>
      own.map((job, at) => ({ job, place: (at + n / folders.length / 2) / own.length }))
    )
    .sort((left, right) => left.place - right.place)
    .map(({ job }) => job);
}

/** Slow files, and jobs of many files, come first, so that no core waits for one of them at the end. */
export function slowestFirst(jobs: readonly Job[]): Job[] {
  const rank = ({ file }: Job): number => TEST_FILES.get(file)?.slow === false ? 1 : 0;
  return mixed(jobs).sort((left, right) => rank(left) - rank(right));
}

function folderOf(file: string): string {
  return file.split("/").slice(0, -1).join("/");
}
