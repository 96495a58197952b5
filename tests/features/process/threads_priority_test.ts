/**
 * Tests the option `priority` on the threads of `runWorker`, with a real Redis. The worker is
 * `tests/platforms/programs/priority_threads.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { absentRedis, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../../fixtures/harness.ts";

const COUNT = 100;

/** Two threads with two slots each. */
const SLOT_COUNT = 4;

test("each thread gives its slots to the higher queue, and then runs the lower one", async () => {
  const server = await startRedis({ own: true });
  const records = await RespClient.connect(server.port);
  const bq = new BabelQueue(redis(server.url), { onEvent() {} });
  for (const queue of ["free", "paid"]) {
    await bq.publishMany(Array(COUNT).fill({ message: "urn:babel:pages:render", data: {}, queue }));
  }
  let pid: number | undefined;
  const exited = child("deno", ["run", "-A", "tests/platforms/programs/priority_threads.ts"], {
    env: { BQ_TEST_URL: server.url },
    onSpawn: (subprocess) => void (pid = subprocess.pid),
  });
  const startedCount = async () => Number(await records.text("LLEN", "started"));
  try {
    await eventually(async () => await startedCount() >= SLOT_COUNT);
    for (let n = 0; n < SLOT_COUNT; n++) {
      assert.equal(await records.text("LINDEX", "started", `${n}`), "paid");
    }
    assert.equal(await startedCount(), SLOT_COUNT);

    await records.text("SET", "released", "1");
    await eventually(async () => await startedCount() === 2 * COUNT);
  } finally {
    await records.text("SET", "released", "1");
    process.kill(pid!, "SIGTERM");
    await Promise.all([exited, bq.close(), records.close()]).finally(() => server.stop());
  }
  const { code, stderr } = await exited;
  assert.equal(code, 0, stderr);
}, { ignore: await absentRedis({ own: true }) });
