/**
 * Runs the tests, each file in a process of its own and several at a time, and adds up the counts.
 *
 * - `deno task test`, or with `--quick`: the quick run, and the suite of each broker whose URL is set.
 * - `deno task test --short`: the short run, which meets every broker.
 * - `deno task test --rest`: the short run without the quick one.
 * - `deno task test --short -- tests/core`: a part of the short run.
 * - `deno task test --all`: the long run. It leaves out what has passed on the same sources, unless `--fresh` is given.
 * - `deno task test bun node22`: every test of these runners.
 * - `deno task test deno -- tests/core`: these files and folders.
 *
 * It installs the servers that those files need, unless `BQ_TEST_INSTALL` is 0. System packages need `BQ_TEST_APT=1`.
 * The output of each file stays in `.out/tests/`. `BQ_TEST_JOBS` fixes the number of processes.
 *
 * @module
 */

import { hasNpmPackages, platformPath } from "../../tests/fixtures/child.ts";
import { count, type Counts, withoutPassed } from "./count.ts";
import { BROKERS, namedBrokers, prepareUrl } from "./named_brokers.ts";
import { runAll } from "./pool.ts";
import { Progress } from "./progress.ts";
import { type Job, select, type Selection, slowestFirst, suiteOf } from "./selection.ts";
import { Installation, serversOf } from "./servers.ts";
import { SharedBrokers } from "./shared_brokers.ts";
import { deno, root, run } from "../shell.ts";

const PROGRESS_FILE = `${root}.out/long-run.json`;
const IN_COMPOSE = /needs (redis|rabbitmq|Kafka 4\S*|artemis|pulsar|elasticmq):/;
const WITH_DOCKER =
  "docker compose up --wait && env $(cat tests/fixtures/brokers/compose.env) npm test -- --short";

const named = namedBrokers();
const { run: runName, jobs: all } = await readRequest();
const isQuick = runName === "quick";
const isShort = runName !== "long";

/** Timeout of one file, in milliseconds. It ends a process that hangs; each test has its own limit. */
const FILE_TIMEOUT_MS = isShort ? 1_200_000 : 3_600_000;

await installPlatforms();
await Deno.mkdir(`${root}.out/tests`, { recursive: true });
const progress = Deno.args.includes("--all") ? await readProgress() : undefined;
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
const installation = new Installation(new Map(files.map((file) => [file, serversToInstall(file)])));
// No test file tries again what the installer could not do.
Deno.env.set("BQ_TEST_INSTALL", "0");
const brokers = new SharedBrokers(files);
console.log(`running ${jobs.length} jobs; their output stays in .out/tests/`);
await runAll(
  slowestFirst(jobs),
  (job) => brokers.serve(job.file, (env) => runJob(job, env)),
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
if (isQuick) printLeftOut();
else if ([...skips].some((skip) => IN_COMPOSE.test(skip))) {
  console.log(`Docker can serve the brokers too: ${WITH_DOCKER}`);
}
for (const { runner, file } of results.filter(({ failed }) => failed > 0)) {
  console.log(`failed: deno task test ${isShort ? `--${runName} ` : ""}${runner.name} -- ${file}`);
}
console.log(summary(results));
Deno.exit(sum(results, "failed") === 0 ? 0 : 1);

/** Reads the command line and the brokers' URLs. A mistake in either ends the program. */
async function readRequest(): Promise<Selection> {
  try {
    const selection = select(Deno.args, named);
    for (const broker of named) {
      const server = broker === "sqs" ? "elasticmq" : broker;
      const isUsed = selection.jobs.some(({ file }) => serversOf(file, true).includes(server));
      if (isUsed) await prepareUrl(broker);
    }
    return selection;
  } catch (error) {
    console.error((error as Error).message);
    Deno.exit(2);
  }
}

/** The quick run installs no broker whose URL is set. The other runs have tests that must start their own. */
function serversToInstall(file: string): string[] {
  if (Deno.env.get("BQ_TEST_INSTALL") === "0") return [];
  if (!isQuick) return serversOf(file, isShort);
  if (named.map(suiteOf).includes(file)) return [];
  return serversOf(file, isShort).filter((server) => !named.includes(server));
}

function printLeftOut(): void {
  const met = BROKERS.filter((broker) =>
    results.some(({ file, passed, failed }) => file === suiteOf(broker) && passed + failed > 0)
  );
  const left = BROKERS.filter((broker) => !met.includes(broker));
  const { length } = select(["--rest"], named).jobs;
  console.log(`This quick run met ${met.length === 0 ? "no broker" : met.join(", ")}.`);
  console.log(
    `It left out these brokers, with the conformance cases that need them: ${left.join(", ")}.`,
  );
  console.log(
    "It also left out SQL servers, killed workers, other SDKs, the command and the samples.",
  );
  console.log(`'npm test -- --rest' or 'deno task test --rest' runs those ${length} jobs.`);
  console.log("'npm run test:all' adds clusters, long trials and every platform in full.");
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

async function runJob(job: Job, env: Record<string, string>): Promise<void> {
  const { runner, file } = job;
  const program = platformPath(runner.platform);
  if (program === null) {
    skips.add(`skipped, needs ${runner.platform}: run 'npm ci' with Node 22.18 or newer`);
    const failed = Deno.env.get("BQ_REQUIRE_BROKERS") === "1" ? 1 : 0;
    return finish(job, `${runner.name} ${file}`, { passed: 0, failed, skipped: 1 });
  }
  const { code, output, seconds } = await run(program, argsOf(job), {
    env: { ...env, BQ_TEST_SHORT: isShort ? "1" : "0", NODE_COMPILE_CACHE: `${root}.out/node` },
    timeoutMs: FILE_TIMEOUT_MS,
  });
  const title = `${runner.name} ${file} (${seconds.toFixed(1)} s)`;
  const log = `${root}.out/tests/${runner.name}-${file.replaceAll("/", "-")}.log`;
  await Deno.writeTextFile(log, `${title}\n${output}`);
  const missing = output.match(/skipped, needs .*/g) ?? [];
  for (const skip of missing) skips.add(skip);
  const counts = count(output, code);
  finish(job, title, counts);
  if (counts.failed > 0) console.log(`FAILED ${title}\n${withoutPassed(output)}`);
  if (progress !== undefined) {
    progress.record(runner.name, file, counts, missing.length === 0);
    // An interruption must not leave half a file.
    Deno.writeTextFileSync(`${PROGRESS_FILE}.part`, progress.toString());
    Deno.renameSync(`${PROGRESS_FILE}.part`, PROGRESS_FILE);
  }
}

/** In the quick run Deno takes the packages that npm has installed, or it would download all of them again. */
function argsOf({ runner, file }: Job): string[] {
  const args = runner.args(file, isShort);
  return isQuick && hasNpmPackages() && runner.platform === "deno"
    ? args.toSpliced(1, 0, "--node-modules-dir=manual")
    : args;
}

function finish(job: Job, title: string, counts: Counts): void {
  results.push({ ...job, ...counts });
  console.log(`${results.length}/${all.length} ${title}: ${summary([counts])}`);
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
