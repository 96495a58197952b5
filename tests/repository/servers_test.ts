/**
 * Tests how the test runner gets its servers, and what it says on a machine that cannot install them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { runAll } from "../../tools/pool.ts";
import { serversOf } from "../../tools/servers.ts";
import { root } from "../../tools/shell.ts";
import { COMPLETE } from "../fixtures/brokers/packages.ts";
import { shell } from "../fixtures/brokers/shell.ts";
import { child, test } from "../fixtures/harness.ts";

async function inFolder(work: (folder: string) => Promise<void>): Promise<void> {
  const folder = `${root}.out/servers-${crypto.randomUUID()}`;
  mkdirSync(folder, { recursive: true });
  await work(folder).finally(() => rmSync(folder, { recursive: true }));
}

test("a file needs the servers that it or its helpers ask for", () => {
  assert.deepEqual(serversOf("tests/repository/count_test.ts", true), []);
  assert.deepEqual(serversOf("tests/contract/policy_suite_test.ts", true), ["conformance"]);
  assert.ok(serversOf("tests/promises/kafka_test.ts", true).includes("redis"));
});

test("only the long run installs RabbitMQ 3", () => {
  const needs = (short: boolean): boolean =>
    serversOf("tests/transports/rabbitmq/versions_test.ts", short).includes("rabbitmq3");
  assert.deepEqual({ short: needs(true), long: needs(false) }, { short: false, long: true });
});

test("a job that waits for its server lets later jobs go first, and still runs", async () => {
  const ran: string[] = [];
  let asked = 0;
  const isReady = (job: string): boolean => job === "codec" || ++asked > 2;
  await runAll(["kafka", "codec"], (job) => Promise.resolve(void ran.push(job)), 1, isReady);
  assert.deepEqual(ran, ["codec", "kafka"]);
});

test("of two installations into one folder, the first stays and the second leaves nothing", () =>
  inFolder(async (folder) => {
    const script = `set -e; target=$1/server part=$1/$2.part; mkdir -p "$part/$2"; ${COMPLETE}`;
    for (const name of ["first", "second"]) {
      assert.equal((await shell(script, folder, name)).code, 0);
    }
    assert.deepEqual(readdirSync(folder, { recursive: true }), ["server", "server/first"]);
  }));

test("without a package manager a run passes, names the broker and counts the skips", () =>
  inFolder(async (folder) => {
    const { denoDir } = JSON.parse((await child("deno", ["info", "--json"])).stdout);
    await shell('ln -s "$(command -v sh)" "$1"', folder);
    const file = "tests/transports/rabbitmq/alarm_test.ts";
    const { code, stdout } = await child("deno", [
      "run",
      "-A",
      "tools/test.ts",
      "--short",
      "--",
      file,
    ], {
      env: { PATH: folder, XDG_CACHE_HOME: folder, DENO_DIR: denoDir },
      timeoutMs: 140_000,
    });
    assert.equal(code, 0, stdout);
    assert.match(stdout, /^\[\d+\/\d+\] rabbitmq: there is no rabbitmq/m);
    assert.match(stdout, /needs rabbitmq: .*install micromamba or conda/);
    assert.match(stdout, /docker compose up.*\n0 passed, 0 failed, [1-9]\d* skipped\n$/);
  }));

test("the variables for Docker name exactly the ports of compose.yaml", () => {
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
