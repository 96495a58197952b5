/**
 * Every way the tests are run: on which platform, with which arguments, on which files.
 *
 * @module
 */

import type { Platform } from "../tests/fixtures/harness.ts";
import { filesIn } from "./files.ts";
import { packages } from "./shell.ts";

/** One way to run tests. */
export interface Runner {
  readonly name: string;
  readonly platform: Platform;
  /** All of its files; each runs in a process of its own. */
  files(): readonly string[];
  /** Returns true for a file of the short run, `npm test`. */
  isShort(file: string): boolean;
  args(file: string): string[];
}

/** Permissions of tests on Deno: they start the other platforms and write to `.out/`. */
const PERMISSIONS: readonly string[] = [
  "--no-prompt",
  "--allow-read",
  "--allow-write=.out",
  "--allow-net=127.0.0.1",
  "--allow-run",
  // The Azure SDK names the system in its user agent.
  "--allow-sys=osRelease",
  "--allow-env=PATH,HOME,TMPDIR,DENO_*,XDG_CACHE_HOME,SSL_CERT_*,NODE_V8_COVERAGE,BQ_*",
  // ioredis looks at every variable; to it the others do not exist.
  "--ignore-env",
];

/** Folders whose tests run on every platform. */
const PORTABLE_FOLDERS: readonly string[] = [
  "tests/core",
  "tests/runtime",
  "tests/rooms",
  "tests/testing",
  "tests/transports/kit",
  "tests/transports/memory",
];

/**
 * Tests of a broker that run on every platform, by the names of their files: the universal suite and
 * the smoke tests of the clients. The other tests of a broker run on Deno alone.
 */
const PORTABLE_BROKER_TESTS: readonly string[] = [
  "suite_test.ts",
  "clients_test.ts",
  "tls_test.ts",
  "cluster_test.ts",
  "sentinel_test.ts",
  "command_test.ts",
  "valkey_test.ts",
  "compression_test.ts",
  "codec_test.ts",
];

/** Tests about the platforms that every platform runs. */
const PORTABLE_PLATFORM_TESTS: readonly string[] = [
  "tests/platforms/package_test.ts",
  "tests/platforms/exit_test.ts",
];

/** Files that the short run leaves out on Deno. */
const LONG: readonly RegExp[] = [
  // They need a rare broker. The files in brackets need none.
  /transports\/kafka\/(?!assign|batches|codecs|connection|fetch_response|liveness|membership|slow_settle)/,
  /transports\/artemis\/(?!codec|options|reconnect)/,
  /transports\/pulsar\/(?!options)/,
  /transports\/sqs\/(?!signature|vectors)/,
  /transports\/azure-service-bus\//,
  /brokers\/(amqp|artemis|kafka)_test|conformance_test/,
  // They compute too long for two cores.
  /long_life|outbox\/\w*crash/,
  // Each starts its own RabbitMQ, which costs seconds of CPU.
  /rabbitmq\/(alarm|chaos_broker|credentials|existing|launcher|login|lost_connection)/,
  /rabbitmq\/(publish|reconnect|tls|transient|trouble)/,
];

/** The slow files of the short run, the slowest first. Most of their time is waiting. */
export const SLOW: readonly RegExp[] = [
  /crash_test|(redis|rabbitmq)\/suite_test|documentation$|simulation_test/,
  /chaos_socket|redis\/(clients|interop_python|connection|forbidden|bounded|cluster_test)/,
  /rabbitmq\/(modes|quorum)|idempotency_stores/,
  /rabbitmq|chaos|interop|examples|redis\/(valkey|tls|given_client|model)/,
  /redis|rooms|fixtures|testing|memory_test/,
];

/** Files that the short run takes on Bun and Node. */
const SMOKE = /^tests\/(core|platforms|transports\/memory)\//;

/** Stands for the examples of all documentation: one process checks their types together. */
const EVERY_EXAMPLE = "documentation";

/** The runners. `deno task check` checks the types of the tests once, so no run does it again. */
export const RUNNERS: readonly Runner[] = [
  {
    name: "deno",
    platform: "deno",
    // `deno task test:live` runs the tests that need a cloud service.
    files: () => filesIn("tests", "_test.ts").filter((file) => !file.startsWith("tests/live/")),
    isShort: (file) => !LONG.some((pattern) => pattern.test(file)),
    args: (file) => ["test", "--no-check", ...PERMISSIONS, file],
  },
  {
    name: "doc",
    platform: "deno",
    files: () => [EVERY_EXAMPLE],
    isShort: () => true,
    args: (file) => [
      "test",
      "--doc",
      "--no-prompt",
      ...(file === EVERY_EXAMPLE
        ? [...documented(), "README.md", ...filesIn("docs", ".md")]
        : [file]),
    ],
  },
  {
    name: "bun",
    platform: "bun",
    files: portable,
    isShort: (file) => SMOKE.test(file),
    // Bun gives hooks five seconds whatever they say, and a broker takes longer to start.
    args: (file) => ["test", "--timeout", "300000", `./${file}`],
  },
  {
    name: "node22",
    platform: "node22",
    files: portable,
    isShort: (file) => SMOKE.test(file),
    args: nodeArgs,
  },
  { name: "node24", platform: "node24", files: portable, isShort: () => false, args: nodeArgs },
];

function nodeArgs(file: string): string[] {
  return ["--disable-warning=ExperimentalWarning", "--test", "--test-reporter=spec", file];
}

function portable(): string[] {
  const inFolders = PORTABLE_FOLDERS.flatMap((folder) => filesIn(folder, "_test.ts"));
  const ofBrokers = filesIn("tests/transports", "_test.ts").filter((path) => {
    const name = path.split("/").at(-1) ?? "";
    return !inFolders.includes(path) && PORTABLE_BROKER_TESTS.includes(name);
  });
  return [...inFolders, ...ofBrokers, ...PORTABLE_PLATFORM_TESTS];
}

/** The published source: its examples run as tests. */
function documented(): string[] {
  return packages().flatMap(({ config, folder }) =>
    (config.publish?.include ?? [""])
      .filter((path) => path === "" || path.endsWith("/") || path.endsWith(".ts"))
      .map((path) => folder + path)
  );
}
