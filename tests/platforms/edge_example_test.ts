/**
 * Tests the orders example that `deno task edge` starts (`tools/edge_example.ts`). An HTTP API on
 * workerd accepts an order as a job, and a worker on Bun runs the job.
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

async function assertServesOrders(url: string): Promise<void> {
  const request = async (path: string, body?: string) => {
    const response = await fetch(url + path, body ? { method: "POST", body } : {});
    return { code: response.status, ...await response.json() };
  };
  assert.match(await (await fetch(url)).text(), /<progress/);
  assert.equal((await request(`/orders/${crypto.randomUUID()}`)).code, 404);
  for (const body of ["{", "null", '{"quantity":0}']) {
    const { code } = await request("/orders", body);
    assert.equal(code, 400, `the invalid order ${body} got status ${code}`);
  }

  const { code, id } = await request("/orders", '{"quantity":2}');
  assert.equal(code, 202);
  await eventually(async () => {
    const { state, progress, result } = await request(`/orders/${id}`);
    assert.deepEqual(
      { state, progress, result },
      { state: "done", progress: { percent: 100 }, result: "2 packed" },
    );
  }, { timeoutMs: 30_000 });
}

test(
  "the orders example starts with one command, runs a job, and shuts down on SIGTERM",
  async () => {
    const command: string = JSON.parse(readFileSync(`${root}deno.json`, "utf8")).tasks.edge;
    const { PATH, HOME, XDG_CACHE_HOME } = process.env;
    const example = spawn(platformPath("deno")!, command.split(" ").slice(1), {
      cwd: root,
      env: { PATH, HOME, XDG_CACHE_HOME, BQ_TEST_INSTALL: "0" },
    });
    const closed = once(example, "close");
    let output = "";
    for (const stream of [example.stdout, example.stderr]) {
      stream.setEncoding("utf8").on("data", (text) => output += text);
    }
    const printedUrl = (): string | undefined => /Open (\S+) /.exec(output)?.[1];
    try {
      await eventually(() => !!printedUrl() || example.exitCode !== null, { timeoutMs: 60_000 });
      await assertServesOrders(printedUrl() ?? assert.fail(output));
    } finally {
      // After `example.kill()`, Deno reports the signal instead of the exit code.
      if (example.exitCode === null) process.kill(example.pid!, "SIGTERM");
      await closed;
    }
    assert.equal(example.exitCode, 0, output);
    await assert.rejects(fetch(printedUrl()!));
  },
  { ignore, timeoutMs: 120_000 },
);
