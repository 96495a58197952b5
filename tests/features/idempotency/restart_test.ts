/**
 * Tests that stores survive a server restart even if the user has not added an `error` listener to
 * the client. An unhandled `error` event would crash the process, so the library adds its own
 * listener (`internal/util/client_errors.ts`).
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
  {
    kind: "postgres",
    clients: [
      CLIENT_OPENERS.pg,
      CLIENT_OPENERS.postgres,
      ...IS_BUN ? [CLIENT_OPENERS["Bun.sql"]] : [],
    ],
  },
  { kind: "mariadb", clients: [CLIENT_OPENERS.mysql2] },
] as const;

for (const { kind, clients } of SERVERS) {
  test(`sqlStore() works again on every client after a restart of ${kind}`, async () => {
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

test(
  "redisStore() and the client of an unused companion work again after a restart of Redis",
  async () => {
    const server = await startRedis({ own: true });
    const open = () => createClient({ url: server.url }).connect();
    const storeClient = await open();
    const companionClient = await open();
    const ioredisClient = new Redis(server.url);
    try {
      const stores = [redisStore(storeClient), redisStore(ioredisClient)];
      redisCompanion(companionClient);

      await server.restart();
      for (const store of stores) {
        await eventually(() =>
          Promise.resolve(store.remember("after")).then(() => true, () => false)
        );
      }
      assert.equal(await companionClient.ping(), "PONG");
    } finally {
      storeClient.destroy();
      companionClient.destroy();
      ioredisClient.disconnect();
      await server.stop();
    }
  },
  { ignore: await absentRedis({ own: true }), sanitize: false },
);

test("a pg pool that is used 20 times gains one error listener, and the user's listener is still called", () => {
  const overDrizzle = (client: pg.Pool) => drizzleRunner(drizzle({ client }), sql);
  const factories: Record<string, (pool: pg.Pool) => unknown> = {
    pgExecutor,
    postgresStore,
    overDrizzle,
  };
  for (const [factory, create] of Object.entries(factories)) {
    let userListenerCalls = 0;
    const pool = new pg.Pool().on("error", () => userListenerCalls++);
    for (let stores = 0; stores < 20; stores++) create(pool);
    pool.emit("error", new Error("lost"));
    assert.deepEqual(
      { factory, userListenerCalls, listeners: pool.listenerCount("error") },
      { factory, userListenerCalls: 1, listeners: 2 },
    );
  }
});
