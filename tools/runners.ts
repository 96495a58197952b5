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
  readonly runtime: Platform;
  /** Whether it is left out unless it is asked for by name. */
  readonly alone?: boolean;
  files(): readonly string[];
  args(files: readonly string[]): string[];
}

/** What tests may do under Deno: they start the other runtimes and write to `.out/`. */
const PERMISSIONS: readonly string[] = [
  "--no-prompt",
  "--allow-read",
  "--allow-write=.out",
  "--allow-net=127.0.0.1",
  "--allow-run",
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
  "tests/fixtures/brokers",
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

/** Brokers that a run of their own tests on Deno, since no run may take an hour. */
const OTHER_BROKERS: readonly string[] = ["rabbitmq", "artemis", "pulsar", "sqs"]
  .map((broker) => `tests/transports/${broker}`);

/** The runners, in the order they run. */
export const RUNNERS: readonly Runner[] = [
  {
    name: "deno",
    runtime: "deno",
    files: () => ["--ignore=tests/simulation,tests/transports", "tests/"],
    args: (files) => ["test", ...PERMISSIONS, ...files],
  },
  {
    name: "brokers",
    runtime: "deno",
    files: () => [`--ignore=${OTHER_BROKERS.join(",")}`, "tests/transports/"],
    args: (files) => ["test", ...PERMISSIONS, ...files],
  },
  {
    name: "others",
    runtime: "deno",
    files: () => OTHER_BROKERS,
    args: (files) => ["test", ...PERMISSIONS, ...files],
  },
  {
    name: "sim",
    runtime: "deno",
    files: () => ["tests/simulation/"],
    args: (files) => ["test", ...PERMISSIONS, ...files],
  },
  {
    name: "doc",
    runtime: "deno",
    files: () => [...documented(), "README.md", ...filesIn("docs", ".md")],
    args: (files) => ["test", "--doc", "--no-prompt", ...files],
  },
  // Bun gives hooks five seconds whatever they say, and a broker takes longer to start.
  {
    name: "bun",
    runtime: "bun",
    files: portable,
    args: (files) => ["test", "--timeout", "180000", ...files],
  },
  { name: "node22", runtime: "node22", files: portable, args: nodeArgs },
  { name: "node24", runtime: "node24", files: portable, args: nodeArgs },
  {
    name: "workerd",
    runtime: "deno",
    alone: true,
    files: () => ["tests/platforms/workerd_test.ts"],
    args: (files) => ["test", ...PERMISSIONS, ...files],
  },
];

function nodeArgs(files: readonly string[]): string[] {
  const quiet = "--disable-warning=ExperimentalWarning";
  return [quiet, "--test", "--test-timeout=240000", "--test-reporter=spec", ...files];
}

function portable(): string[] {
  const inFolders = PORTABLE_FOLDERS.flatMap((folder) => filesIn(folder, "_test.ts"));
  const ofBrokers = filesIn("tests/transports", "_test.ts").filter((path) => {
    const name = path.split("/").at(-1) ?? "";
    return !inFolders.includes(path) && PORTABLE_BROKER_TESTS.includes(name);
  });
  return [...inFolders, ...ofBrokers, ...PORTABLE_PLATFORM_TESTS].map((path) => `./${path}`);
}

/** The published source: its examples run as tests. */
function documented(): string[] {
  return packages().flatMap(({ config, folder }) =>
    (config.publish?.include ?? [""])
      .filter((path) => path === "" || path.endsWith("/") || path.endsWith(".ts"))
      .map((path) => folder + path)
  );
}
