/**
 * Tests how the test runner finds and installs servers (`tools/test/servers.ts` and
 * `tests/fixtures/brokers/install.ts`), and what it reports on a machine that cannot install them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { runAll } from "../../tools/test/pool.ts";
import { requiredServers } from "../../tools/test/servers.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { COMPLETE } from "../fixtures/brokers/packages.ts";
import { shell } from "../fixtures/brokers/shell.ts";
import { child, test } from "../fixtures/harness.ts";

async function withScratchFolder(work: (folder: string) => Promise<void>): Promise<void> {
  const folder = `${root}.out/servers-${crypto.randomUUID()}`;
  mkdirSync(folder, { recursive: true });
  await work(folder).finally(() => rmSync(folder, { recursive: true }));
}

test("requiredServers() returns the servers that a file or its imports use", () => {
  assert.deepEqual(requiredServers("tests/repository/count_test.ts", true), []);
  assert.deepEqual(requiredServers("tests/contract/policy_suite_test.ts", true), ["conformance"]);
  const kafkaServers = requiredServers("tests/promises/kafka_test.ts", true);
  assert.ok(kafkaServers.includes("redis"), `the Kafka test needs only ${kafkaServers}`);
});

test("only the long run installs RabbitMQ 3", () => {
  const needs = (short: boolean): boolean =>
    requiredServers("tests/transports/rabbitmq/versions_test.ts", short).includes("rabbitmq3");
  assert.deepEqual({ short: needs(true), long: needs(false) }, { short: false, long: true });
});

test("a job that waits for its server lets later jobs go first, and still runs", async () => {
  const ran: string[] = [];
  let kafkaChecks = 0;
  const isReady = (job: string): boolean => {
    if (job === "codec") return true;
    // Kafka is not ready at the start, nor when the codec job finishes.
    kafkaChecks++;
    return kafkaChecks > 2;
  };
  await runAll(["kafka", "codec"], (job) => Promise.resolve(void ran.push(job)), 1, isReady);
  assert.deepEqual(ran, ["codec", "kafka"]);
});

test("if two installations target one folder, the first is kept and the second leaves no files", () =>
  withScratchFolder(async (folder) => {
    const script = `set -e; target=$1/server part=$1/$2.part; mkdir -p "$part/$2"; ${COMPLETE}`;
    for (const name of ["first", "second"]) {
      assert.equal((await shell(script, folder, name)).code, 0);
    }
    assert.deepEqual(readdirSync(folder, { recursive: true }), ["server", "server/first"]);
  }));

/** Runs a program on a machine that has a shell, an empty cache, and the scripts in `folder`. */
async function runOnBareMachine(folder: string, args: string[], env: Record<string, string> = {}) {
  const { denoDir } = JSON.parse((await child("deno", ["info", "--json"])).stdout);
  await shell('ln -s "$(command -v sh)" "$1"', folder);
  return await child("deno", ["run", "-A", ...args], {
    env: { PATH: folder, XDG_CACHE_HOME: folder, DENO_DIR: denoDir, ...env },
    timeoutMs: 140_000,
  });
}

/** Fakes a root user and an `apt-get` that fails. Returns a function that reads its calls. */
function recordApt(folder: string): () => string {
  const script = (name: string, body: string) =>
    writeFileSync(`${folder}/${name}`, `#!/bin/sh\n${body}\n`, { mode: 0o755 });
  writeFileSync(`${folder}/calls`, "");
  script("id", "echo 0");
  script("apt-get", `echo "$*" >>"${folder}/calls"; exit 1`);
  return () => readFileSync(`${folder}/calls`, "utf8");
}

const REDIS_SUITE_ARGS = [
  "tools/test/main.ts",
  "--quick",
  "bun",
  "--",
  "tests/transports/redis/suite_test.ts",
];

test("without Redis the quick run passes, does not call apt-get, and explains how to get Redis", () =>
  withScratchFolder(async (folder) => {
    const calls = recordApt(folder);
    const { code, stdout } = await runOnBareMachine(folder, REDIS_SUITE_ARGS);
    assert.deepEqual({ code, calls: calls() }, { code: 0, calls: "" }, stdout);
    assert.match(stdout, /^1\/1 bun tests\/transports\/redis\/suite_test.ts /m);
    assert.match(stdout, /needs redis: .*BQ_TEST_APT=1.*BQ_TEST_REDIS_URL/);
    assert.match(
      stdout,
      /met no broker[^]*npm test -- --rest[^]*\n0 passed, 0 failed, \d+ skipped\n$/,
    );
  }));

test("apt-get is called with BQ_TEST_APT=1 or by running the installer, but not with BQ_REQUIRE_BROKERS=1", () =>
  withScratchFolder(async (folder) => {
    const calls = recordApt(folder);
    await runOnBareMachine(folder, REDIS_SUITE_ARGS, { BQ_REQUIRE_BROKERS: "1" });
    assert.equal(calls(), "");
    await runOnBareMachine(folder, REDIS_SUITE_ARGS, { BQ_TEST_APT: "1" });
    assert.match(calls(), /^install .* redis-server$/m);
    await runOnBareMachine(folder, ["tests/fixtures/brokers/install.ts", "chromium"]);
    assert.match(calls(), /^install .* chromium /m);
  }));

test(
  "a broker whose URL is set is tested and not installed, and the run stops if it is unreachable",
  () =>
    withScratchFolder(async (folder) => {
      const calls = recordApt(folder);
      const redis = await startRedis({ own: true });
      const env = { BQ_TEST_APT: "1", BQ_TEST_REDIS_URL: `redis://localhost:${redis.port}/0` };
      const { code, stdout } = await runOnBareMachine(folder, REDIS_SUITE_ARGS, env).finally(
        redis.stop,
      );
      assert.deepEqual({ code, calls: calls() }, { code: 0, calls: "" }, stdout);
      assert.match(stdout, /quick run met redis\./);

      // Redis has stopped, but its URL is still set.
      const unreachable = await runOnBareMachine(folder, REDIS_SUITE_ARGS, env);
      assert.match(unreachable.stderr, /Cannot use BQ_TEST_REDIS_URL: nothing listens/);
      // The runner exits with 2 if it cannot start, and with 1 if a test fails.
      assert.equal(unreachable.code, 2);
    }),
  { ignore: await absentRedis({ own: true }) },
);

test("without a package manager a run passes, names the broker and counts the skips", () =>
  withScratchFolder(async (folder) => {
    const file = "tests/transports/rabbitmq/publishing/alarm_test.ts";
    const { code, stdout } = await runOnBareMachine(folder, [
      "tools/test/main.ts",
      "--short",
      "--",
      file,
    ]);
    assert.equal(code, 0, stdout);
    assert.match(stdout, /^\[\d+\/\d+\] rabbitmq: there is no rabbitmq/m);
    assert.match(stdout, /needs rabbitmq: .*install micromamba or conda/);
    assert.match(stdout, /docker compose up.*\n0 passed, 0 failed, [1-9]\d* skipped\n$/);
  }));

test("compose.env names exactly the ports of compose.yaml", () => {
  const ports = (path: string, pattern: RegExp): string[] =>
    readFileSync(root + path, "utf8").match(pattern)!.sort();
  assert.deepEqual(
    ports("tests/fixtures/brokers/compose.env", /127\.0\.0\.1:\d+/g),
    ports("compose.yaml", /127\.0\.0\.1:\d+(?=:)/g),
  );
});

test("no command of the README has a comment, which zsh would pass on as arguments", () => {
  const blocks = readFileSync(`${root}README.md`, "utf8").match(/```sh\n[^]*?```/g)!;
  assert.deepEqual(blocks.filter((block) => /\s#/.test(block)), []);
});
