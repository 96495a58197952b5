/**
 * Defines the _runners_. Each is one way to run tests: a platform, its arguments and a set of jobs.
 *
 * A _job_ runs in its own process. It is usually the path of a test file, but can also be the name
 * of a group of files or of a task. `levels.ts` defines the quick, short and long runs. Throughout,
 * `isShort` is true for every run but the long one.
 *
 * @module
 */

import { SMOKE_SET } from "../../tests/fixtures/smoke.ts";
import { environment, type Platform } from "../../tests/fixtures/harness.ts";
import { filesIn } from "../files.ts";
import { readTags, type Tags } from "./levels.ts";
import { ioredis5Lock, oldestLock } from "./oldest_clients.ts";
import { writeSamples } from "../docs/samples.ts";
import { packages, root } from "../shell.ts";

/** One way to run tests. */
export interface Runner {
  readonly name: string;
  readonly platform: Platform;
  /** Lists the runner's jobs. */
  jobs(isShort: boolean): readonly string[];
  /** Returns the arguments to the platform's executable for one job. May write files to `.out/`. */
  args(job: string, isShort: boolean): string[];
}

/** The permissions of tests on Deno, which start the other platforms and write to `.out/`. */
const PERMISSIONS: readonly string[] = [
  "--no-prompt",
  "--allow-read",
  "--allow-write=.out",
  // A user's Kafka usually tells its clients to connect to `localhost`.
  `--allow-net=127.0.0.1${environment("BQ_TEST_KAFKA_URL") ? ",localhost" : ""}`,
  "--allow-run",
  // The Azure SDK reads the OS release for its user agent, pino logs the host name, and the test
  // runner counts cores.
  "--allow-sys=osRelease,hostname,cpus",
  "--allow-env=PATH,HOME,TMPDIR,DENO_*,XDG_CACHE_HOME,SSL_CERT_*,NODE_V8_COVERAGE,NODE_COMPILE_CACHE,BQ_*",
  // ioredis reads every variable. With this flag, those not allowed above appear to be unset.
  "--ignore-env",
];

/** The job name for the `@level unit` files, which share a process. */
export const UNIT_TESTS = "unit-tests";

/**
 * On Deno, the unit tests are split into three jobs of similar duration. A file belongs to the
 * first job whose folder contains it.
 */
const DENO_UNIT_JOBS: readonly (readonly [job: string, folder: string])[] = [
  [`${UNIT_TESTS}-healthy-day`, "tests/runtime/healthy_day/"],
  [`${UNIT_TESTS}-runtime`, "tests/runtime/"],
  [`${UNIT_TESTS}-others`, "tests/"],
];

/** The job name for all examples in the documentation, which one process type-checks together. */
const DOC_EXAMPLES_JOB = "documentation";

/** The tags of every test file, keyed by path. */
export const TEST_FILES: ReadonlyMap<string, Tags> = new Map(
  filesIn("tests", "_test.ts").map((file) => [
    file,
    readTags(file, Deno.readTextFileSync(root + file)),
  ]),
);

/** Every runner. Test files run without type checks; see `type_assertions_test.ts` for those. */
export const RUNNERS: readonly Runner[] = [
  // The unit tests, with no permissions.
  {
    name: "plain",
    platform: "deno",
    jobs: () => DENO_UNIT_JOBS.map(([job]) => job),
    args: (
      job,
    ) => ["test", "--no-check", job.startsWith(UNIT_TESTS) ? writeUnitTestModule(job) : job],
  },
  {
    name: "deno",
    platform: "deno",
    jobs: (isShort) =>
      filesWhere(({ level, browser }) =>
        !browser && (level === "quick" || level === "short" || (level === "long" && !isShort))
      ),
    args: (file) => ["test", "--no-check", ...PERMISSIONS, file],
  },
  // The transport suites (`@portable smoke`), with the oldest supported broker clients.
  {
    name: "oldest",
    platform: "deno",
    jobs: (isShort) => isShort ? [] : filesWhere(({ portable }) => portable === "smoke"),
    args: (file) => ["test", "--no-check", ...PERMISSIONS, `--lock=${oldestLock()}`, file],
  },
  {
    name: "ioredis5",
    platform: "deno",
    jobs: (isShort) =>
      isShort
        ? []
        : filesWhere(({ level }) => level === "quick" || level === "short").filter((file) =>
          file.startsWith("tests/transports/redis/")
        ),
    // The ioredis 5 parser keeps a timer running for a while after a large reply, so leak detection
    // is off. The `deno` runner checks the same files for leaks.
    args: (file) => [
      "test",
      "--no-check",
      ...PERMISSIONS,
      `--lock=${ioredis5Lock()}`,
      file,
      "--",
      "--no-sanitize",
    ],
  },
  {
    name: "doc",
    platform: "deno",
    jobs: () => [DOC_EXAMPLES_JOB],
    args: (job) => [
      "test",
      "--doc",
      "--no-prompt",
      ...(job === DOC_EXAMPLES_JOB
        ? [...publishedSources(), "README.md", ...filesIn("docs", ".md"), writeSamples()]
        : [job]),
    ],
  },
  {
    name: "bun",
    platform: "bun",
    jobs: portableJobs,
    // Bun ignores a hook's own timeout and allows five seconds, but a broker takes longer to start.
    args: (job, isShort) => [
      "test",
      "--timeout",
      "300000",
      ...smokeFilter(job, isShort),
      ...filesOfJob(job, isShort).map((path) => `./${path}`),
    ],
  },
  {
    name: "node",
    platform: "node",
    jobs: (isShort) => [
      ...portableJobs(isShort),
      ...filesWhere(({ browser, level }) => browser && (level === "short" || !isShort)),
    ],
    args: (job, isShort) => nodeArgs(filesOfJob(job, isShort), smokeFilter(job, isShort)),
  },
  {
    name: "task",
    platform: "deno",
    jobs: (isShort) => isShort ? [] : ["mutants", "registry", "installers", "nestjs"],
    args: (task) => ["task", task],
  },
];

/** Returns the files of one of Deno's unit test jobs. */
export function unitFilesOf(job: string): string[] {
  return filesWhere(({ level }) => level === "unit")
    .filter((file) => DENO_UNIT_JOBS.find(([, folder]) => file.startsWith(folder))?.[0] === job);
}

/**
 * Writes a module that imports all of a job's unit tests, and returns its path. Given separate
 * files, `deno test` would load the library again for each one.
 */
function writeUnitTestModule(job: string): string {
  const imports = unitFilesOf(job).map((file) => `import "../../${file}";\n`);
  const path = `.out/unit/${job}.ts`;
  Deno.mkdirSync(`${root}.out/unit`, { recursive: true });
  Deno.writeTextFileSync(root + path, imports.join(""));
  return path;
}

function filesWhere(matches: (tags: Tags) => boolean): string[] {
  return [...TEST_FILES].filter(([, tags]) => matches(tags)).map(([file]) => file);
}

function isPortable({ portable }: Tags, isShort: boolean): boolean {
  return portable !== undefined && (portable !== "long" || !isShort);
}

/** Bun's and Node's jobs. Unit tests share a job, as most take less time than starting Node. */
function portableJobs(isShort: boolean): string[] {
  return [UNIT_TESTS, ...filesWhere((tags) => tags.level !== "unit" && isPortable(tags, isShort))];
}

function filesOfJob(job: string, isShort: boolean): string[] {
  if (job !== UNIT_TESTS) return [job];
  return filesWhere((tags) => tags.level === "unit" && isPortable(tags, isShort));
}

function nodeArgs(files: readonly string[], filter: readonly string[]): string[] {
  return [
    // Several files (the unit tests) run in this one process, instead of one process each.
    ...files.length > 1 ? ["--test", "--test-isolation=none"] : [],
    "--test-reporter=spec",
    ...filter,
    ...files,
  ];
}

/** In the short run, returns the flag that limits a transport suite to a few smoke cases. */
function smokeFilter(job: string, isShort: boolean): string[] {
  const isSmoke = isShort && TEST_FILES.get(job)?.portable === "smoke";
  return isSmoke ? [`--test-name-pattern=${SMOKE_SET}`] : [];
}

/** Lists the published source files and folders, whose doc comment examples run as tests. */
function publishedSources(): string[] {
  return packages().flatMap(({ config, folder }) =>
    // `""` stands for the whole folder, for a package that does not list its published files.
    (config.publish?.include ?? [""])
      .filter((path) => path === "" || path.endsWith("/") || path.endsWith(".ts"))
      .map((path) => folder + path)
  );
}
