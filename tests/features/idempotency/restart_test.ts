/**
 * Stores on clients without an `error` listener outlive a restart of their server.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { redisStore, sqlStore } from "@bq/core/idempotency";
import { postgresStore } from "@bq/core/outbox";
import { drizzleRunner, pgExecutor } from "@bq/core/sql";
import { redisCompanion } from "@bq/redis";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Redis } from "ioredis";
import pg from "pg";
import { createClient } from "redis";
import { absentRedis, absentSql, startRedis, startSql } from "../../fixtures/brokers/mod.ts";
import { IS_BUN } from "../../fixtures/bun_clients.ts";
import { CLIENT_OPENERS } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const SERVERS = [
  ["postgres", [
    CLIENT_OPENERS.pg,
    CLIENT_OPENERS.postgres,
    ...IS_BUN ? [CLIENT_OPENERS["Bun.sql"]] : [],
  ]],
  ["mariadb", [CLIENT_OPENERS.mysql2]],
] as const;

for (const [kind, clients] of SERVERS) {
  test(`a store on each client outlives a restart of ${kind}`, async () => {
    const server = await startSql(kind, { own: true });
    const opened = clients.map((open) => open(server.url));
    try {
      const stores = opened.map(({ executor }) => sqlStore(executor));
      for (const store of stores) {
        await store.migrate();
        await store.remember("before");
      }
      await server.restart();
      for (const store of stores) {
        await eventually(() => Promise.resolve(store.seen("before")).catch(() => false));
      }
    } finally {
      await Promise.allSettled(opened.map(({ close }) => close()));
      await server.stop();
    }
  }, { ignore: await absentSql(kind, { own: true }), sanitize: false, timeoutMs: 120_000 });
}

test("stores and an unused companion outlive a restart of Redis", async () => {
  const server = await startRedis({ own: true });
  const open = () => createClient({ url: server.url }).connect();
  const [ofStore, ofCompanion, io] = [await open(), await open(), new Redis(server.url)];
  try {
    const stores = [redisStore(ofStore), redisStore(io)];
    redisCompanion(ofCompanion);
    await server.restart();
    for (const store of stores) {
      await eventually(() =>
        Promise.resolve(store.remember("after")).then(() => true, () => false)
      );
    }
    assert.equal(await ofCompanion.ping(), "PONG");
  } finally {
    ofStore.destroy();
    ofCompanion.destroy();
    io.disconnect();
    await server.stop();
  }
}, { ignore: await absentRedis({ own: true }), sanitize: false });

test("a pool of pg gets one listener, and the user's still hears its errors", () => {
  const overDrizzle = (client: pg.Pool) => drizzleRunner(drizzle({ client }), sql);
  for (const use of [pgExecutor, postgresStore, overDrizzle] as ((pool: pg.Pool) => unknown)[]) {
    let heard = 0;
    const pool = new pg.Pool().on("error", () => heard++);
    for (let stores = 0; stores < 20; stores++) use(pool);
    pool.emit("error", new Error("lost"));
    assert.deepEqual({ heard, listeners: pool.listenerCount("error") }, { heard: 1, listeners: 2 });
  }
});
