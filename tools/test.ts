/**
 * Runs the tests, each file in a process of its own and several at a time, and adds up the counts.
 *
 * - `deno task test`: the short run.
 * - `deno task test --short -- tests/core`: a part of the short run.
 * - `deno task test --all`: the long run. It leaves out what has passed on the same sources, unless `--fresh` is given.
 * - `deno task test bun node22`: every test of these runners.
 * - `deno task test deno -- tests/core`: these files and folders.
 *
 * It installs the servers that those files need, unless `BQ_TEST_INSTALL` is 0.
 * The output of each file stays in `.out/tests/`. `BQ_TEST_JOBS` fixes the number of processes.
 *
 * @module
 */

import { platformPath } from "../tests/fixtures/harness.ts";
import { count, type Counts, withoutPassed } from "./count.ts";
import { filesIn } from "./files.ts";
import { runAll } from "./pool.ts";
import { Progress } from "./progress.ts";
import { type Runner, RUNNERS, TEST_FILES } from "./runners.ts";
import { Installation } from "./servers.ts";
import { SharedBrokers } from "./shared_brokers.ts";
import { deno, root, run } from "./shell.ts";

const FLAGS: readonly string[] = ["--short", "--all", "--fresh"];
const PROGRESS_FILE = `${root}.out/long-run.json`;
const IN_COMPOSE = /needs (redis|rabbitmq|Kafka 4\S*|artemis|pulsar|elasticmq):/;
const WITH_DOCKER =
  "docker compose up --wait && env $(cat tests/fixtures/brokers/compose.env) npm test";

const isShort = Deno.args.length === 0 || Deno.args.includes("--short");

/** Time-out of one file, in milliseconds. It ends a process that hangs; each test has its own limit. */
const FILE_TIMEOUT_MS = isShort ? 1_200_000 : 3_600_000;

/** One file on one runner. */
interface Job {
  readonly runner: Runner;
  readonly file: string;
}

const separator = Deno.args.includes("--") ? Deno.args.indexOf("--") : Deno.args.length;
const names = Deno.args.slice(0, separator).filter((name) => !FLAGS.includes(name));
const paths = Deno.args.slice(separator + 1).map((path) => path.replace(/^\.\/|\/$/g, ""));
/** Without a runner's name, each of the given files runs once: on Deno, or on Node if it drives a browser. */
const runsOnce = names.length === 0 && paths.length > 0;
if (runsOnce) names.push("deno", "node22");

const unknown = names.find((name) => !RUNNERS.some((runner) => runner.name === name));
if (unknown !== undefined) {
  console.error(`Cannot run '${unknown}': choose of ${RUNNERS.map((r) => r.name).join(", ")}`);
  Deno.exit(2);
}

const all = RUNNERS.filter(({ name }) => names.length === 0 || names.includes(name))
  .flatMap((runner) => filesOf(runner).map((file) => ({ runner, file })))
  .filter(fitsRunner);
if (all.length === 0) {
  console.error(`Cannot run '${paths.join(" ")}': there is no test file for ${names.join(", ")}`);
  Deno.exit(2);
}

await installPlatforms();
await Deno.mkdir(`${root}.out/tests`, { recursive: true });
const progress = Deno.args.includes("--all") && !isShort ? await readProgress() : undefined;
const results: (Job & Counts)[] = [];
const jobs: Job[] = [];
for (const job of all) {
  const passed = progress?.find(job.runner.name, job.file);
  if (passed === undefined) jobs.push(job);
  else results.push({ ...job, ...passed });
}
if (results.length > 0) {
  console.log(`${results.length} files have passed on these sources; '--fresh' runs them again`);
}

const skips = new Set<string>();
const files = jobs.map(({ file }) => file);
const installation = new Installation(
  Deno.env.get("BQ_TEST_INSTALL") === "0" ? [] : files,
  isShort,
);
// No test file tries again what the installer could not do.
Deno.env.set("BQ_TEST_INSTALL", "0");
const brokers = new SharedBrokers(files);
await runAll(
  slowestFirst(jobs),
  async (job) => {
    results.push({ ...job, ...await brokers.serve(job.file, (env) => runJob(job, env)) });
    if (results.length % 50 === 0) console.log(`${results.length} of ${all.length} files`);
  },
  Number(Deno.env.get("BQ_TEST_JOBS")) || undefined,
  ({ file }) => installation.isReady(file),
);

for (const [name, own] of Map.groupBy(results, ({ runner }) => runner.name)) {
  console.log(`${name.padEnd(8)} ${summary(own)}`);
}
const node = platformPath("node22");
if (node !== null && node === platformPath("node24")) {
  console.log(`${node} stood in for Node 22 and Node 24, which npm installs on Linux x64 only`);
}
for (const skip of [...skips].sort()) console.log(skip);
if ([...skips].some((skip) => IN_COMPOSE.test(skip))) {
  console.log(`Docker can serve the brokers too: ${WITH_DOCKER}`);
}
for (const { runner, file } of results.filter(({ failed }) => failed > 0)) {
  console.log(`failed: deno task test ${isShort ? "--short " : ""}${runner.name} -- ${file}`);
}
console.log(summary(results));
Deno.exit(sum(results, "failed") === 0 ? 0 : 1);

function filesOf(runner: Runner): readonly string[] {
  if (paths.length === 0) return runner.files(isShort);
  if (runner.name === "doc" || runner.name === "task") return paths;
  return paths.flatMap((path) =>
    path.endsWith(".ts") || runner.files(isShort).includes(path)
      ? [path]
      : filesIn(path, "_test.ts").filter((file) =>
        !isShort || TEST_FILES.get(file)?.level !== "long"
      )
  );
}

function fitsRunner({ runner, file }: Job): boolean {
  if (TEST_FILES.get(file)?.browser) return runner.platform.startsWith("node");
  return !runsOnce || runner.name === "deno";
}

async function readProgress(): Promise<Progress | undefined> {
  const listed = await run("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
  if (listed.code !== 0) {
    console.log(`The run cannot be resumed, because git lists no files: ${listed.output}`);
    return undefined;
  }
  const read = (path: string): Promise<string | undefined> =>
    Deno.readTextFile(path).catch(() => undefined);
  const tree = new Map<string, string>();
  for (const path of listed.stdout.split("\0")) tree.set(path, await read(root + path) ?? "");
  return new Progress(tree, Deno.args.includes("--fresh") ? undefined : await read(PROGRESS_FILE));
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
function slowestFirst(jobs: readonly Job[]): Job[] {
  const rank = ({ file }: Job): number => TEST_FILES.get(file)?.slow === false ? 1 : 0;
  return mixed(jobs).sort((left, right) => rank(left) - rank(right));
}

async function runJob({ runner, file }: Job, env: Record<string, string>): Promise<Counts> {
  const program = platformPath(runner.platform);
  if (program === null) {
    skips.add(`skipped, needs ${runner.platform}: run 'npm ci' with Node 22.18 or newer`);
    return { passed: 0, failed: Deno.env.get("BQ_REQUIRE_BROKERS") === "1" ? 1 : 0, skipped: 1 };
  }
  const { code, output, seconds } = await run(program, runner.args(file, isShort), {
    env: { ...env, BQ_TEST_SHORT: isShort ? "1" : "0", NODE_COMPILE_CACHE: `${root}.out/node` },
    timeoutMs: FILE_TIMEOUT_MS,
  });
  const title = `${runner.name} ${file} (${seconds.toFixed(1)} s)`;
  const log = `${root}.out/tests/${runner.name}-${file.replaceAll("/", "-")}.log`;
  await Deno.writeTextFile(log, `${title}\n${output}`);
  const missing = output.match(/skipped, needs .*/g) ?? [];
  for (const skip of missing) skips.add(skip);
  const counts = count(output, code);
  if (counts.failed > 0) console.log(`FAILED ${title}\n${withoutPassed(output)}`);
  if (progress !== undefined) {
    progress.record(runner.name, file, counts, missing.length === 0);
    // An interruption must not leave half a file.
    Deno.writeTextFileSync(`${PROGRESS_FILE}.part`, progress.toString());
    Deno.renameSync(`${PROGRESS_FILE}.part`, PROGRESS_FILE);
  }
  return counts;
}

function folderOf(file: string): string {
  return file.split("/").slice(0, -1).join("/");
}

function sum(counts: readonly Counts[], name: keyof Counts): number {
  return counts.reduce((total, one) => total + one[name], 0);
}

function summary(counts: readonly Counts[]): string {
  return (["passed", "failed", "skipped"] as const).map((name) => `${sum(counts, name)} ${name}`)
    .join(", ");
}

/** A clone that has only Deno gets the other platforms by npm's own program, run by Deno. */
async function installPlatforms(): Promise<void> {
  if (Deno.build.target !== "x86_64-unknown-linux-gnu" || platformPath("bun") !== null) return;
  console.log("installing the platforms that the tests need into node_modules …");
  const npm = ["run", "--no-lock", "-A", "npm:npm@11", "ci", "--ignore-scripts", "--no-fund"];
  const { code, output } = await deno([...npm, "--workspaces", "--include-workspace-root"]);
  if (code !== 0) console.error(output);
}
