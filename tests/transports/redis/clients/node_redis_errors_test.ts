/**
 * Tests how the transport takes the `error` events of node-redis
 * (`transports/redis/clients/node_redis.ts`). A client emits `ready` after a reconnect, but not
 * after an error that it has survived. A pool never emits `ready`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { createClient, createClientPool } from "redis";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startProxy,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { withCleanup } from "../../../fixtures/cleanup.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const LONG_WAIT = { timeoutMs: 40_000 };
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

async function startWorker(client: { destroy(): void }, cleanup: AsyncDisposableStack) {
  cleanup.defer(() => client.destroy());
  const bq = new BabelQueue(redis(client as never), { queue: freshQueue(), onEvent() {} });
  cleanup.defer(() => bq.close());
  const handled: unknown[] = [];
  await bq.handle(URN, ({ n }) => void handled.push(n)).connect();
  void bq.run();
  return { bq, handled };
}

test(
  "a worker stays connected after an error that its client survives",
  withCleanup(async (cleanup) => {
    const admin = cleanup.adopt(await RespClient.connect(broker().port), (admin) => admin.close());
    const client = createClient({ url: broker().url, pingInterval: 50 }).on("error", () => {});
    const { bq, handled } = await startWorker(await client.connect(), cleanup);

    const refusedPing = new Promise((resolve) => client.once("error", resolve));
    await admin.call("ACL", "SETUSER", "default", "-ping");
    assert.match(String(await refusedPing), /NOPERM/);
    await admin.call("ACL", "SETUSER", "default", "+ping");

    assert.equal(bq.health().connected, true);
    await bq.publish(URN, { n: 1 });
    await eventually(() => assert.deepEqual(handled, [1]));
  }),
  { ignore, lingers: true },
);

test(
  "a worker on a pool reports an outage with its cause, and resumes afterwards",
  withCleanup(async (cleanup) => {
    const proxy = cleanup.adopt(await startProxy(broker().port), (proxy) => proxy.close());
    const pool = createClientPool({ url: `redis://127.0.0.1:${proxy.port}` }).on("error", () => {});
    await pool.connect();
    const { bq, handled } = await startWorker(pool, cleanup);

    proxy.refuse();
    await eventually(() => !bq.health().connected);
    await assert.rejects(bq.publish(URN, { n: 1 }, { timeoutMs: 500 }), {
      code: "connection",
      message: /Socket closed|ECONNRESET|EPIPE/,
    });

    proxy.resume();
    await eventually(() => bq.health().connected, LONG_WAIT);
    await bq.publish(URN, { n: 2 });
    await eventually(() => assert.deepEqual(handled, [2]), LONG_WAIT);
  }),
  { ignore, lingers: true, timeoutMs: 120_000 },
);
