/**
 * Starts the example of orders as `deno task edge` does, and follows an order from workerd to Bun.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import process from "node:process";
import { root } from "../../tools/shell.ts";
import { absentRedis } from "../fixtures/brokers/mod.ts";
import { eventually, platformPath, test } from "../fixtures/harness.ts";
import { absentWorkerd } from "../fixtures/workerd_program.ts";

const ignore = absentWorkerd() || await absentRedis();

async function placeOrders(url: string): Promise<void> {
  const ask = async (path: string, body?: string) => {
    const response = await fetch(url + path, body ? { method: "POST", body } : {});
    return { code: response.status, ...await response.json() };
  };
  assert.match(await (await fetch(url)).text(), /<progress/);
  assert.equal((await ask(`/orders/${crypto.randomUUID()}`)).code, 404);
  for (const body of ["{", "null", '{"quantity":0}']) {
    assert.equal((await ask("/orders", body)).code, 400);
  }

  const { code, id } = await ask("/orders", '{"quantity":2}');
  assert.equal(code, 202);
  await eventually(async () => {
    const { state, progress, result } = await ask(`/orders/${id}`);
    assert.deepEqual(
      { state, progress, result },
      { state: "done", progress: { percent: 100 }, result: "2 packed" },
    );
  }, { timeoutMs: 30_000 });
}

test(
  "the example of orders starts with one command, runs a job, and stops at a signal",
  async () => {
    const command: string = JSON.parse(readFileSync(`${root}deno.json`, "utf8")).tasks.edge;
    const { PATH, HOME, XDG_CACHE_HOME } = process.env;
    const example = spawn(platformPath("deno")!, command.split(" ").slice(1), {
      cwd: root,
      env: { PATH, HOME, XDG_CACHE_HOME, BQ_TEST_INSTALL: "0" },
    });
    const closed = once(example, "close");
    let printed = "";
    for (const stream of [example.stdout, example.stderr]) {
      stream.setEncoding("utf8").on("data", (text) => printed += text);
    }
    const address = (): string | undefined => /Open (\S+) /.exec(printed)?.[1];
    try {
      await eventually(() => !!address() || example.exitCode !== null, { timeoutMs: 60_000 });
      await placeOrders(address() ?? assert.fail(printed));
    } finally {
      // After `example.kill()`, Deno reports the signal instead of the exit code.
      if (example.exitCode === null) process.kill(example.pid!, "SIGTERM");
      await closed;
    }
    assert.equal(example.exitCode, 0, printed);
    await assert.rejects(fetch(address()!));
  },
  { ignore, timeoutMs: 120_000 },
);
