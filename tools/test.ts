/**
 * Runs the tests, each file in a process of its own and several at a time, and adds up the counts.
 *
 * - `deno task test`: the short run.
 * - `deno task test --short -- tests/core`: a part of the short run.
 * - `deno task test --all`: every test on every platform.
 * - `deno task test bun node22`: every test of these runners.
 * - `deno task test deno -- tests/core`: these files and folders.
 *
 * The output of each file stays in `.out/tests/`. `BQ_TEST_JOBS` sets the number of processes.
 *
 * @module
 */

import { platformPath } from "../tests/fixtures/harness.ts";
import { count, type Counts, withoutPassed } from "./count.ts";
import { filesIn } from "./files.ts";
import { type Runner, RUNNERS, SLOW } from "./runners.ts";
import { SharedBrokers } from "./shared_brokers.ts";
import { deno, root, run } from "./shell.ts";

/** The report names the folder when it leaves out more files of it than this. */
const MAX_NAMED_FILES = 5;

const isShort = Deno.args.length === 0 || Deno.args.includes("--short");

/** Time-out of one file, in milliseconds. It ends a process that hangs; each test has its own limit. */
const FILE_TIMEOUT_MS = isShort ? 1_200_000 : 3_600_000;

/** Processes at a time. Most tests wait, so there are more than cores. */
const JOBS = Number(Deno.env.get("BQ_TEST_JOBS")) || (isShort ? 8 : 4);

/** One file on one runner. */
interface Job {
  readonly runner: Runner;
  readonly file: string;
}

const separator = Deno.args.includes("--") ? Deno.args.indexOf("--") : Deno.args.length;
const names = Deno.args.slice(0, separator).filter((name) =>
  name !== "--all" && name !== "--short"
);
const paths = Deno.args.slice(separator + 1).map((path) => path.replace(/^\.\/|\/$/g, ""));
if (names.length === 0 && paths.length > 0) names.push("deno");

const unknown = names.find((name) => !RUNNERS.some((runner) => runner.name === name));
if (unknown !== undefined) {
  console.error(`Cannot run '${unknown}': choose of ${RUNNERS.map((r) => r.name).join(", ")}`);
  Deno.exit(2);
}

const runners = RUNNERS.filter(({ name }) => names.length === 0 || names.includes(name));
const all = runners.flatMap((runner) => filesOf(runner).map((file) => ({ runner, file })));
const jobs = all.filter(({ runner, file }) => !isShort || runner.isShort(file));
if (jobs.length === 0) {
  console.error(`Cannot run '${paths.join(" ")}': there is no test file`);
  Deno.exit(2);
}

await installPlatforms();
await Deno.mkdir(`${root}.out/tests`, { recursive: true });
const results: (Job & Counts)[] = [];
const skips = new Set<string>();
const brokers = new SharedBrokers(jobs.map(({ file }) => file));
const waiting = isShort ? slowestFirst(jobs) : mixed(jobs);
await Promise.all(Array.from({ length: JOBS }, async (_, slot) => {
  while (waiting.length > 0) {
    // One process of the short run takes the quick files, which compute while the slow ones wait.
    const job = isShort && slot === 0 ? waiting.pop()! : waiting.shift()!;
    results.push({ ...job, ...await brokers.serve(job.file, (env) => runJob(job, env)) });
    if (results.length % 50 === 0) console.log(`${results.length} of ${jobs.length} files`);
  }
}));

for (const [name, own] of Map.groupBy(results, ({ runner }) => runner.name)) {
  console.log(`${name.padEnd(8)} ${summary(own)}, ${sum(own, "skipped")} skipped`);
}
for (const skip of skips) console.log(skip);
reportLeftOut(all.filter((job) => !jobs.includes(job)));
for (const { runner, file } of results.filter(({ failed }) => failed > 0)) {
  console.log(`failed: deno task test ${runner.name} -- ${file}`);
}
console.log(summary(results));
Deno.exit(sum(results, "failed") === 0 ? 0 : 1);

function filesOf(runner: Runner): readonly string[] {
  if (paths.length === 0) return runner.files();
  if (runner.name === "doc") return paths;
  return paths.flatMap((path) => path.endsWith(".ts") ? [path] : filesIn(path, "_test.ts"));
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

function slowestFirst(jobs: readonly Job[]): Job[] {
  const rank = ({ file }: Job): number => [...SLOW, /./].findIndex((pattern) => pattern.test(file));
  return mixed(jobs).sort((left, right) => rank(left) - rank(right));
}

async function runJob({ runner, file }: Job, env: Record<string, string>): Promise<Counts> {
  const program = platformPath(runner.platform);
  if (program === null) {
    skips.add(`skipped, needs ${runner.platform}: 'npm ci' installs it on Linux`);
    return { passed: 0, failed: Deno.env.get("BQ_REQUIRE_BROKERS") === "1" ? 1 : 0, skipped: 1 };
  }
  const { code, output, seconds } = await run(program, runner.args(file, isShort), {
    env: { ...env, BQ_TEST_SHORT: isShort ? "1" : "0" },
    timeoutMs: FILE_TIMEOUT_MS,
  });
  const title = `${runner.name} ${file} (${seconds.toFixed(1)} s)`;
  const log = `${root}.out/tests/${runner.name}-${file.replaceAll("/", "-")}.log`;
  await Deno.writeTextFile(log, `${title}\n${output}`);
  for (const [skip] of output.matchAll(/skipped, needs .*/g)) skips.add(skip);
  const counts = count(output, code);
  if (counts.failed > 0) console.log(`FAILED ${title}\n${withoutPassed(output)}`);
  return counts;
}

function reportLeftOut(jobs: readonly Job[]): void {
  if (jobs.length === 0) return;
  console.log("The short run leaves these out; 'npm run test:all' runs everything:");
  const commands = Map.groupBy(
    jobs,
    ({ runner: { name }, file }) => name === "deno" ? `deno -- ${folderOf(file)}` : name,
  );
  for (const [command, own] of commands) {
    const files = `${own[0]!.runner.name} -- ${own.map(({ file }) => file).join(" ")}`;
    const args = own.length <= MAX_NAMED_FILES ? files : command;
    console.log(`${String(own.length).padStart(5)} files: deno task test ${args}`);
  }
  console.log(
    "      all seeds and messages, and programs on Bun and Node beside a broker: deno task test deno",
  );
}

function folderOf(file: string): string {
  return file.split("/").slice(0, -1).join("/");
}

function sum(counts: readonly Counts[], name: keyof Counts): number {
  return counts.reduce((total, one) => total + one[name], 0);
}

function summary(counts: readonly Counts[]): string {
  return `${sum(counts, "passed")} passed, ${sum(counts, "failed")} failed`;
}

/** A clone that has only Deno gets the other platforms by npm's own program, run by Deno. */
async function installPlatforms(): Promise<void> {
  const missing = ["bun", "node22", "node24"] as const;
  if (Deno.build.os !== "linux" || !missing.some((name) => platformPath(name) === null)) return;
  console.log("installing the platforms that the tests need into node_modules …");
  const npm = ["run", "--no-lock", "-A", "npm:npm@11", "ci", "--ignore-scripts", "--no-fund"];
  const { code, output } = await deno([...npm, "--workspaces", "--include-workspace-root"]);
  if (code !== 0) console.error(output);
}
