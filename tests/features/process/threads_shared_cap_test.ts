/**
 * Tests that the threads of `runWorker` share a cap through a real Redis. The worker is
 * `tests/platforms/programs/capped_threads.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { workers } from "@bq/core/operations";
import { redis } from "@bq/redis";
import { absentRedis, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../../fixtures/harness.ts";

const MESSAGE_COUNT = 20;

test("two threads with three slots each run two handlers under a shared cap of 2", async () => {
  const server = await startRedis({ own: true });
  const counters = await RespClient.connect(server.port);
  const bq = new BabelQueue(redis(server.url), { queue: "imports", companion: true, onEvent() {} });
  let pid: number | undefined;
  const exited = child("deno", ["run", "-A", "tests/platforms/programs/capped_threads.ts"], {
    env: { BQ_TEST_URL: server.url },
    onSpawn: (subprocess) => void (pid = subprocess.pid),
  });
  try {
    for (let n = 0; n < MESSAGE_COUNT; n++) await bq.publish("urn:babel:imports:run", {});
    await eventually(async () => {
      const threads = (await workers(bq)).queues[0]!.workers;
      assert.deepEqual(threads.map(({ shared }) => shared!.waiting > 0), [true, true]);
      assert.equal(await counters.text("GET", "running"), "2");
    });
    await counters.text("SET", "released", "1");
    await eventually(async () => await counters.text("LLEN", "seen") === `${MESSAGE_COUNT}`);

    for (let n = 0; n < MESSAGE_COUNT; n++) {
      assert.match(await counters.text("LINDEX", "seen", `${n}`), /^[12]$/);
    }
  } finally {
    process.kill(pid!, "SIGTERM");
    await Promise.all([exited, bq.close(), counters.close()]).finally(() => server.stop());
  }
  const { code, stderr } = await exited;
  assert.equal(code, 0, stderr);
}, { ignore: await absentRedis({ own: true }) });
