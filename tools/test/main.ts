/**
 * The entry point of `deno task test`. Runs the selected _jobs_ concurrently, each in its own
 * process, and adds up the results. A job is one test file, or a group such as the unit tests, on
 * one _runner_ (a platform and its arguments; see `runners.ts`).
 *
 * - No arguments, or `--quick`: the quick run, which needs no broker but Redis. It also runs the
 *   transport suite of each _named_ broker, that is, one whose `BQ_TEST_<BROKER>_URL` is set.
 * - `--short`: the short run, which covers every broker.
 * - `--rest`: the short run minus the quick run.
 * - `--short -- tests/core`: part of the short run.
 * - `--all`: the long run. Skips jobs that passed on the same sources, unless `--fresh` is given.
 * - `bun node`: every test of these runners.
 * - `deno -- tests/core`: these files and folders.
 *
 * The servers that the jobs need are installed unless `BQ_TEST_INSTALL` is 0; system packages also
 * require `BQ_TEST_APT=1`. `BQ_TEST_JOBS` fixes the number of processes. Each job's output is kept
 * in `.out/tests/`.
 *
 * The runners are `plain deno doc bun node oldest ioredis5 task`. In the long run,
 * `oldest` runs the transport suites with the oldest supported clients, and `ioredis5` runs the
 * quick and short Redis tests with ioredis 5. `BQ_TEST_REDIS=all` and `BQ_TEST_KAFKA=all` make Bun
 * and Node run every case that Deno runs.
 *
 * @module
 */

import { hasNpmPackages, platformPath } from "../../tests/fixtures/child.ts";
import { type Counts, parseCounts, withoutPassed } from "./count.ts";
import { BROKERS, namedBrokers, prepareUrl } from "./named_brokers.ts";
import { runAll } from "./pool.ts";
import { Progress } from "./progress.ts";
import { type Job, select, type Selection, slowestFirst, suitePath } from "./selection.ts";
import { Installation, requiredServers } from "./servers.ts";
import { SharedBrokers } from "./shared_brokers.ts";
import { deno, root, run } from "../shell.ts";

const PROGRESS_FILE = `${root}.out/long-run.json`;
/** Matches a skip notice for a broker that `compose.yaml` provides. */
const COMPOSE_SKIP_NOTICE = /needs (redis|rabbitmq|Kafka 4\S*|artemis|pulsar|elasticmq):/;
const DOCKER_COMMAND =
  "docker compose up --wait && env $(cat tests/fixtures/brokers/compose.env) npm test -- --short";

const brokersWithUrl = namedBrokers();
const { run: runName, jobs: selectedJobs } = await readSelection();
const isQuick = runName === "quick";
/** True for every run but the long one, including the quick run. */
const isShort = runName !== "long";

/** Kills a test process that hangs. Each test also has its own timeout. */
const FILE_TIMEOUT_MS = isShort ? 1_200_000 : 3_600_000;

await installPlatforms();
await Deno.mkdir(`${root}.out/tests`, { recursive: true });
// Only `--all` can be resumed. A job that already passed keeps its saved counts and is not rerun.
const progress = Deno.args.includes("--all") ? await loadProgress() : undefined;
const results: (Job & Counts)[] = [];
const jobsToRun: Job[] = [];
for (const job of selectedJobs) {
  const savedCounts = progress?.find(job.runner.name, job.target);
  if (savedCounts === undefined) jobsToRun.push(job);
  else results.push({ ...job, ...savedCounts });
}
if (results.length > 0) {
  console.log(`${results.length} files have passed on these sources; '--fresh' runs them again`);
}

/** The distinct "skipped, needs …" lines of all jobs, which are repeated in the final report. */
const skipNotices = new Set<string>();
const files = jobsToRun.map(({ target: file }) => file);
const installation = new Installation(new Map(files.map((file) => [file, serversToInstall(file)])));
// Test processes inherit this, so that they do not retry an installation that has failed.
Deno.env.set("BQ_TEST_INSTALL", "0");
const sharedBrokers = new SharedBrokers(files);
console.log(`running ${jobsToRun.length} jobs; their output stays in .out/tests/`);
await runAll(
  slowestFirst(jobsToRun),
  (job) => sharedBrokers.withBrokers(job.target, (env) => runJob(job, env)),
  Number(Deno.env.get("BQ_TEST_JOBS")) || undefined,
  ({ target: file }) => installation.isReady(file),
);

for (const [name, runnerResults] of Map.groupBy(results, ({ runner }) => runner.name)) {
  console.log(`${name.padEnd(8)} ${formatSummary(runnerResults)}`);
}
for (const notice of [...skipNotices].sort()) console.log(notice);
if (isQuick) printQuickRunOmissions();
else if ([...skipNotices].some((notice) => COMPOSE_SKIP_NOTICE.test(notice))) {
  console.log(`Docker can serve the brokers too: ${DOCKER_COMMAND}`);
}
for (const { runner, target: file } of results.filter(({ failed }) => failed > 0)) {
  console.log(`failed: deno task test ${isShort ? `--${runName} ` : ""}${runner.name} -- ${file}`);
}
console.log(formatSummary(results));
Deno.exit(sum(results, "failed") === 0 ? 0 : 1);

/** Parses the command line and checks the broker URLs that it needs. Exits if either is invalid. */
async function readSelection(): Promise<Selection> {
  try {
    const selection = select(Deno.args, brokersWithUrl);
    for (const broker of brokersWithUrl) {
      // The SQS tests run against the ElasticMQ emulator, so `requiredServers` lists that name.
      const server = broker === "sqs" ? "elasticmq" : broker;
      const isUsed = selection.jobs.some(({ target: file }) =>
        requiredServers(file, true).includes(server)
      );
      if (isUsed) await prepareUrl(broker);
    }
    return selection;
  } catch (error) {
    console.error((error as Error).message);
    Deno.exit(2);
  }
}

/**
 * Lists the servers to install for a file. The quick run leaves out named brokers. Other runs
 * install them anyway, because some of their tests must start a broker of their own.
 */
function serversToInstall(file: string): string[] {
  if (Deno.env.get("BQ_TEST_INSTALL") === "0") return [];
  if (!isQuick) return requiredServers(file, isShort);
  if (brokersWithUrl.map(suitePath).includes(file)) return [];
  return requiredServers(file, isShort).filter((server) => !brokersWithUrl.includes(server));
}

function printQuickRunOmissions(): void {
  const tested = BROKERS.filter((broker) =>
    results.some(({ target: file, passed, failed }) =>
      file === suitePath(broker) && passed + failed > 0
    )
  );
  const untested = BROKERS.filter((broker) => !tested.includes(broker));
  const { length } = select(["--rest"], brokersWithUrl).jobs;
  console.log(`This quick run met ${tested.length === 0 ? "no broker" : tested.join(", ")}.`);
  console.log(
    `It left out these brokers, with the conformance cases that need them: ${untested.join(", ")}.`,
  );
  console.log(
    "It also left out SQL servers, killed workers, other SDKs, the command and the samples.",
  );
  console.log(`'npm test -- --rest' or 'deno task test --rest' runs those ${length} jobs.`);
  console.log("'npm run test:all' adds clusters, long trials and every platform in full.");
}

/** Hashes the working tree and loads the saved results. Returns `undefined` if git fails. */
async function loadProgress(): Promise<Progress | undefined> {
  const git = await run("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
  if (git.code !== 0) {
    console.log(`The run cannot be resumed, because git lists no files: ${git.output}`);
    return undefined;
  }
  const read = (path: string): Promise<string | undefined> =>
    Deno.readTextFile(path).catch(() => undefined);
  const tree = new Map<string, string>();
  for (const path of git.stdout.split("\0")) tree.set(path, await read(root + path) ?? "");
  return new Progress(tree, Deno.args.includes("--fresh") ? undefined : await read(PROGRESS_FILE));
}

async function runJob(job: Job, env: Record<string, string>): Promise<void> {
  const { runner, target: file } = job;
  const program = platformPath(runner.platform);
  if (program === null) {
    skipNotices.add(`skipped, needs ${runner.platform}: run 'npm ci' with Node 26 or newer`);
    // With `BQ_REQUIRE_BROKERS=1`, a missing platform fails the run, just as a missing broker does.
    const failed = Deno.env.get("BQ_REQUIRE_BROKERS") === "1" ? 1 : 0;
    return reportResult(job, `${runner.name} ${file}`, { passed: 0, failed, skipped: 1 });
  }
  const { code: exitCode, output, seconds } = await run(program, jobArgs(job), {
    env: { ...env, BQ_TEST_SHORT: isShort ? "1" : "0", NODE_COMPILE_CACHE: `${root}.out/node` },
    timeoutMs: FILE_TIMEOUT_MS,
  });
  const title = `${runner.name} ${file} (${seconds.toFixed(1)} s)`;
  const logPath = `${root}.out/tests/${runner.name}-${file.replaceAll("/", "-")}.log`;
  await Deno.writeTextFile(logPath, `${title}\n${output}`);
  const notices = output.match(/skipped, needs .*/g) ?? [];
  for (const notice of notices) skipNotices.add(notice);
  const counts = parseCounts(output, exitCode);
  reportResult(job, title, counts);
  if (counts.failed > 0) console.log(`FAILED ${title}\n${withoutPassed(output)}`);
  if (progress !== undefined) {
    progress.record(runner.name, file, counts, notices.length === 0);
    // Write and then rename, so that an interruption cannot leave a partial file.
    Deno.writeTextFileSync(`${PROGRESS_FILE}.part`, progress.toString());
    Deno.renameSync(`${PROGRESS_FILE}.part`, PROGRESS_FILE);
  }
}

/**
 * Returns a job's arguments. In the quick run, Deno is told to use the packages that npm has
 * installed, because it would otherwise download them all again.
 */
function jobArgs({ runner, target: file }: Job): string[] {
  const args = runner.args(file, isShort);
  return isQuick && hasNpmPackages() && runner.platform === "deno"
    ? args.toSpliced(1, 0, "--node-modules-dir=manual")
    : args;
}

function reportResult(job: Job, title: string, counts: Counts): void {
  results.push({ ...job, ...counts });
  console.log(`${results.length}/${selectedJobs.length} ${title}: ${formatSummary([counts])}`);
}

function sum(counts: readonly Counts[], outcome: keyof Counts): number {
  return counts.reduce((total, jobCounts) => total + jobCounts[outcome], 0);
}

function formatSummary(counts: readonly Counts[]): string {
  return (["passed", "failed", "skipped"] as const).map((name) => `${sum(counts, name)} ${name}`)
    .join(", ");
}

/**
 * If Bun is missing on Linux x64, installs Bun and Node by running `npm ci`. The machine may have
 * only Deno, so npm itself runs under Deno.
 */
async function installPlatforms(): Promise<void> {
  if (Deno.build.target !== "x86_64-unknown-linux-gnu" || platformPath("bun") !== null) return;
  console.log("installing the platforms that the tests need into node_modules …");
  const npmArgs = ["run", "--no-lock", "-A", "npm:npm@11", "ci", "--ignore-scripts", "--no-fund"];
  const { code, output } = await deno([...npmArgs, "--workspaces", "--include-workspace-root"]);
  if (code !== 0) console.error(output);
}
