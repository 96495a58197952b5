/**
 * Every way the tests are run: on which platform, with which arguments, on which files.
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
  /** Its files in the short run or the long one; each runs in a process of its own. */
  files(short: boolean): readonly string[];
  /** The arguments for one file, in the short run or the long one. */
  args(file: string, short: boolean): string[];
}

/** Permissions of tests on Deno: they start the other platforms and write to `.out/`. */
const PERMISSIONS: readonly string[] = [
  "--no-prompt",
  "--allow-read",
  "--allow-write=.out",
  // A user's Kafka usually tells its clients to connect to `localhost`.
  `--allow-net=127.0.0.1${environment("BQ_TEST_KAFKA_URL") ? ",localhost" : ""}`,
  "--allow-run",
  // The Azure SDK names the system in its user agent, pino the host in its lines, and the runner counts cores.
  "--allow-sys=osRelease,hostname,cpus",
  "--allow-env=PATH,HOME,TMPDIR,DENO_*,XDG_CACHE_HOME,SSL_CERT_*,NODE_V8_COVERAGE,NODE_COMPILE_CACHE,BQ_*",
  // ioredis looks at every variable; to it the others do not exist.
  "--ignore-env",
];

/** Stands for the files of the level `unit`, which share a process. */
export const UNIT_TESTS = "unit-tests";

/** The three processes of the unit tests on Deno, which take similar times. A file belongs to the first folder that holds it. */
const UNIT_PARTS: readonly (readonly [job: string, folder: string])[] = [
  [`${UNIT_TESTS}-healthy-day`, "tests/runtime/healthy_day/"],
  [`${UNIT_TESTS}-runtime`, "tests/runtime/"],
  [`${UNIT_TESTS}-others`, "tests/"],
];

/** Stands for the examples of all documentation: one process checks their types together. */
const EVERY_EXAMPLE = "documentation";

/** The tags of every test file, by its path. */
export const TEST_FILES: ReadonlyMap<string, Tags> = new Map(
  filesIn("tests", "_test.ts").map((file) => [
    file,
    readTags(file, Deno.readTextFileSync(root + file)),
  ]),
);

/** The runners. `deno task check` checks the types of the tests once, so no run does it again. */
export const RUNNERS: readonly Runner[] = [
  {
    name: "plain",
    platform: "deno",
    files: () => UNIT_PARTS.map(([job]) => job),
    args: (
      file,
    ) => ["test", "--no-check", file.startsWith(UNIT_TESTS) ? writeUnitTests(file) : file],
  },
  {
    name: "deno",
    platform: "deno",
    files: (short) =>
      filesWith(({ level, browser }) =>
        !browser && (level === "quick" || level === "short" || (level === "long" && !short))
      ),
    args: (file) => ["test", "--no-check", ...PERMISSIONS, file],
  },
  {
    name: "oldest",
    platform: "deno",
    files: (short) => short ? [] : filesWith(({ portable }) => portable === "smoke"),
    args: (file) => ["test", "--no-check", ...PERMISSIONS, `--lock=${oldestLock()}`, file],
  },
  {
    name: "ioredis5",
    platform: "deno",
    files: (short) =>
      short
        ? []
        : filesWith(({ level }) => level === "quick" || level === "short").filter((file) =>
          file.startsWith("tests/transports/redis/")
        ),
    // Its parser keeps a timer for a while after a large reply. The runner `deno` looks for leaks in the same files.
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
    files: () => [EVERY_EXAMPLE],
    args: (file) => [
      "test",
      "--doc",
      "--no-prompt",
      ...(file === EVERY_EXAMPLE
        ? [...documented(), "README.md", ...filesIn("docs", ".md"), writeSamples()]
        : [file]),
    ],
  },
  {
    name: "bun",
    platform: "bun",
    files: portableJobs,
    // Bun gives hooks five seconds whatever they say, and a broker takes longer to start.
    args: (
      file,
      short,
    ) => [
      "test",
      "--timeout",
      "300000",
      ...only(file, short),
      ...filesOfJob(file, short).map((path) => `./${path}`),
    ],
  },
  {
    name: "node22",
    platform: "node22",
    files: (short) => [
      ...portableJobs(short),
      ...filesWith(({ browser, level }) => browser && (level === "short" || !short)),
    ],
    args: (file, short) => nodeArgs(filesOfJob(file, short), only(file, short)),
  },
  {
    name: "node24",
    platform: "node24",
    files: (short) => short ? [] : portableJobs(short),
    // Node 22 runs the whole transport suite on the same clients.
    args: (file, short) => nodeArgs(filesOfJob(file, short), only(file, true)),
  },
  {
    name: "task",
    platform: "deno",
    files: (short) => short ? [] : ["mutants", "registry", "installers"],
    args: (task) => ["task", task],
  },
];

/** Returns the files of one process of the unit tests on Deno. */
export function unitFilesOf(job: string): string[] {
  return filesWith(({ level }) => level === "unit")
    .filter((file) => UNIT_PARTS.find(([, folder]) => file.startsWith(folder))?.[0] === job);
}

/** Writes one module that imports these unit tests, because `deno test` loads the library again for each file. */
function writeUnitTests(job: string): string {
  const imports = unitFilesOf(job).map((file) => `import "../../${file}";\n`);
  const path = `.out/unit/${job}.ts`;
  Deno.mkdirSync(`${root}.out/unit`, { recursive: true });
  Deno.writeTextFileSync(root + path, imports.join(""));
  return path;
}

function filesWith(fits: (tags: Tags) => boolean): string[] {
  return [...TEST_FILES].filter(([, tags]) => fits(tags)).map(([file]) => file);
}

function isPortable({ portable }: Tags, short: boolean): boolean {
  return portable !== undefined && (portable !== "long" || !short);
}

/** The unit tests share a process, because a start of Node takes longer than most of them. */
function portableJobs(short: boolean): string[] {
  return [UNIT_TESTS, ...filesWith((tags) => tags.level !== "unit" && isPortable(tags, short))];
}

function filesOfJob(file: string, short: boolean): string[] {
  if (file !== UNIT_TESTS) return [file];
  return filesWith((tags) => tags.level === "unit" && isPortable(tags, short));
}

function nodeArgs(files: readonly string[], filter: readonly string[]): string[] {
  return [
    "--disable-warning=ExperimentalWarning",
    ...files.length > 1 ? ["--test", "--experimental-test-isolation=none"] : [],
    "--test-reporter=spec",
    ...filter,
    ...files,
  ];
}

function only(file: string, short: boolean): string[] {
  const isSmoke = short && TEST_FILES.get(file)?.portable === "smoke";
  return isSmoke ? [`--test-name-pattern=${SMOKE_SET}`] : [];
}

/** The published source: its examples run as tests. */
function documented(): string[] {
  return packages().flatMap(({ config, folder }) =>
    (config.publish?.include ?? [""])
      .filter((path) => path === "" || path.endsWith("/") || path.endsWith(".ts"))
      .map((path) => folder + path)
  );
}
