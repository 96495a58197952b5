/**
 * Tests that `outbox/` and the published Python SDK can share an outbox table: each relays the rows
 * that the other has written. The table is in SQLite, and the broker is Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { childEnvironment } from "../fixtures/brokers/shell.ts";
import { test } from "../fixtures/harness.ts";
import { absentPython, python, startPythonOn } from "../fixtures/interop/python.ts";
import { openBroker, openOutbox, type OutboxDatabase } from "./databases.ts";

const PROGRAM = fileURLToPath(new URL("programs/outbox.py", import.meta.url));
const URN = "urn:babel:shop:paid";
const ignore = await absentRedis() || await absentPython();
const redis = brokerOfFile(ignore, () => startRedis());

/** Runs `programs/outbox.py` with `lines` as JSON input, and returns its parsed output lines. */
async function runPythonOutbox(
  verb: "write" | "relay",
  path: string,
  lines: readonly unknown[] = [],
): Promise<Record<string, unknown>[]> {
  const env = { ...childEnvironment(), PYTHONPATH: await python(), PYTHONDONTWRITEBYTECODE: "1" };
  const child = spawn("python3", [PROGRAM, verb, path, "outbox", `${redis().url}/0`], { env });
  let stdout = "";
  let stderr = "";
  child.stdout.on("data", (text) => stdout += text);
  child.stderr.on("data", (text) => stderr += text);
  child.stdin.end(lines.map((line) => JSON.stringify(line) + "\n").join(""));
  const code = await new Promise((resolve) => child.on("close", resolve));
  assert.equal(code, 0, stderr);
  return stdout.trim().split("\n").map((line) => JSON.parse(line));
}

/** Registers a test that has an empty outbox table in a new SQLite file. */
function testWithOutboxFile(
  title: string,
  body: (path: string, opened: OutboxDatabase) => Promise<void>,
): void {
  test(title, async () => {
    const folder = mkdtempSync(`${process.cwd()}/.out/outbox-`);
    const path = `${folder}/box.db`;
    const opened = await openOutbox("sqlite", path, "outbox");
    try {
      await opened.store.migrate();
      await body(path, opened);
    } finally {
      await opened.close();
      rmSync(folder, { recursive: true });
    }
  }, { ignore, timeoutMs: 120_000 });
}

testWithOutboxFile(
  "OutboxRelay publishes the Python SDK's rows byte for byte, and a Python worker handles them",
  async (path, { store }) => {
    const queue = `py_${crypto.randomUUID()}`;
    const data = { text: "é \u{1f600} / \u2028", n: 1.5, nested: { list: [1, null, "a"] } };
    const written = await runPythonOutbox(
      "write",
      path,
      [1, 2, 3].map((n) => ({ job: URN, data: { ...data, n }, queue })),
    );
    const bq = openBroker(redis().url, queue);
    // Read the stored bodies before the relay deletes their rows.
    const { token, records } = await store.claim(10, 60_000);
    await store.release(token, records.map(({ id }) => id));
    const result = await new OutboxRelay(bq, store).drain();
    const bodies: string[] = [];
    for await (const { body } of bq.peek(queue)) bodies.push(text(body));
    const peer = await startPythonOn("redis", `${redis().url}/0`);
    try {
      assert.equal(result.published, 3);
      assert.equal(written.length, 3);
      assert.deepEqual(bodies, records.map(({ body }) => body));
      const { handled } = await peer.work({ queue, urns: [URN], count: 3 });
      assert.deepEqual(
        handled.map(({ id, traceId, data }) => ({ id, traceId, data })),
        written.map(({ id, trace }, index) => ({
          id,
          traceId: trace,
          data: { ...data, n: index + 1 },
        })),
      );
    } finally {
      await peer.close();
      await bq.close();
    }
  },
);

testWithOutboxFile(
  "the Python SDK's relay publishes the rows of Outbox, and consume() handles them in order",
  async (path, { store, db }) => {
    const queue = `py_${crypto.randomUUID()}`;
    const bq = openBroker(redis().url, queue);
    const outbox = new Outbox(bq, store);
    const ids: string[] = [];
    await db.transaction(async (tx) => {
      for (let n = 0; n < 3; n++) ids.push(await outbox.publish(tx, URN, { n }, { key: "a" }));
    });
    assert.deepEqual(await runPythonOutbox("relay", path), [{ published: 3, failed: 0 }]);
    const handledIds: string[] = [];
    bq.handle(URN, (_data, ctx) => void handledIds.push(ctx.messageId));
    await bq.consume({ maxMessages: 3 });
    await bq.close();
    assert.deepEqual(handledIds, ids);
    assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
  },
);
