/**
 * Tests that batching never sends a tenant's writes to another tenant's database
 * (`features/idempotency/batches.ts` and `internal/util/plain_client.ts`).
 *
 * An application can wrap a client so that it _routes_ each call to the database of the tenant in
 * the async context. A store may therefore batch the writes of different callers only if
 * `hasOneDatabase` or `hasOneServer` shows that its client cannot route.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import type { EventEmitter } from "node:events";
import { Cluster, Redis } from "ioredis";
import { Redis as Valkey } from "iovalkey";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres3 from "postgres-3";
import { createClient, createClientPool, createCluster } from "redis";
import { type ClaimingStore, redisStore, sqlStore } from "../../../features/idempotency/mod.ts";
import { hasOneServer } from "../../../features/idempotency/redis_client.ts";
import { hasOneDatabase } from "../../../internal/sql/executor.ts";
import {
  mysqlExecutor,
  pgExecutor,
  postgresExecutor,
  type SqliteDatabase,
  sqliteExecutor,
} from "../../../internal/sql/mod.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { bunRedis, IS_BUN } from "../../fixtures/bun_clients.ts";
import { openSqlite } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const TENANTS = [0, 1];
const tenant = new AsyncLocalStorage<number>();

type Wrap = <Client extends object>(clients: readonly Client[], methods: string[]) => Client;

/** Returns methods that forward each call to the current tenant's client. */
function forwardingMethods(clients: readonly object[], methods: string[]): Record<string, unknown> {
  return Object.fromEntries(methods.map((name) => {
    const bound = clients.map((client) => Reflect.get(client, name).bind(client));
    return [name, (...args: unknown[]) => bound[tenant.getStore() ?? 0](...args)];
  }));
}

/** The ways to combine one client per tenant into a single client that routes. */
const WRAPPERS: Readonly<Record<string, Wrap>> = {
  "a proxy": (clients) =>
    new Proxy(clients[0]!, {
      get(_first, name) {
        const client = clients[tenant.getStore() ?? 0]!;
        const value = Reflect.get(client, name);
        return typeof value === "function" ? value.bind(client) : value;
      },
    }),
  "an object": (clients, methods) => forwardingMethods(clients, methods) as never,
  "an instance of another class": (clients, methods) =>
    Object.create(forwardingMethods(clients, methods)),
  "a client whose methods were replaced": (clients, methods) =>
    Object.defineProperties(
      clients[0]!,
      Object.getOwnPropertyDescriptors(forwardingMethods(clients, methods)),
    ),
};

/** Asserts that concurrent tenants each find their own handled ids, but not the other's. */
async function assertTenantsAreIsolated(store: ClaimingStore): Promise<void> {
  const handle = async (id: string): Promise<string> => {
    const { kind } = await store.claim(id, "token", 60_000);
    await store.remember(id);
    return kind;
  };
  // Each tenant handles 40 ids of the tenant that `ownerOf` selects. Returns the claims' results.
  const handleConcurrently = async (
    ownerOf: (own: number) => number,
    name: string,
  ): Promise<Set<string>> => {
    const numbers = Array.from({ length: 40 }, (_, n) => n);
    return new Set(
      await Promise.all(
        TENANTS.flatMap((tenantId) =>
          numbers.map((n) =>
            tenant.run(tenantId, () => handle(`${name}-${ownerOf(tenantId)}-${n}`))
          )
        ),
      ),
    );
  };
  // `redisStore` starts batching after it finds 32 handled ids on one server (`PROBE_KEY_COUNT`).
  for (let n = 0; n < 40; n++) await tenant.run(0, () => handle(`early-${n}`));
  assert.deepEqual({
    ownIds: await handleConcurrently((tenantId) => tenantId, "order"),
    ownIdsAgain: await handleConcurrently((tenantId) => tenantId, "order"),
    otherTenantsIds: await handleConcurrently((tenantId) => 1 - tenantId, "order"),
  }, {
    ownIds: new Set(["claimed"]),
    ownIdsAgain: new Set(["done"]),
    otherTenantsIds: new Set(["claimed"]),
  });
}

const ignore = await absentRedis();
const server = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const [name, wrap] of Object.entries(WRAPPERS)) {
  test(`sqlStore() isolates two tenants whose calls are routed by ${name}`, async () => {
    const databases = await Promise.all(TENANTS.map(() => openSqlite(":memory:")));
    try {
      const clients = databases.map(({ client }) => client as SqliteDatabase);
      const store = sqlStore(sqliteExecutor(wrap(clients, ["prepare"])));
      for (const tenantId of TENANTS) await tenant.run(tenantId, () => store.migrate());
      await assertTenantsAreIsolated(store);
    } finally {
      for (const { close } of databases) await close();
    }
  });

  test(`redisStore() isolates two tenants whose calls are routed by ${name}`, async () => {
    const clients = TENANTS.map((db) => new Redis(server().port, "127.0.0.1", { db }));
    try {
      await assertTenantsAreIsolated(
        redisStore(wrap(clients, ["call", "callBuffer"]), { prefix: name }),
      );
    } finally {
      for (const client of clients) await client.quit();
    }
  }, { ignore });
}

// The clients below never connect.

test("hasOneDatabase() is true for a plain pool, and false once the pool could route", async () => {
  class TenantPool extends pg.Pool {
    override connect(): never {
      throw new Error("not called");
    }
  }
  const pool = new pg.Pool();
  const mysqlPool = mysql.createPool({});
  const sql = postgres3();
  const overPg = pgExecutor(pool);
  const overMysql = mysqlExecutor(mysqlPool);
  assert.equal(hasOneDatabase(overPg), true);
  assert.equal(hasOneDatabase(overMysql), true);
  assert.equal(hasOneDatabase(postgresExecutor(sql)), true);

  // A proxy could forward each call to a different pool.
  assert.equal(hasOneDatabase(pgExecutor(new Proxy(pool, {}))), false);
  assert.equal(hasOneDatabase(mysqlExecutor(new Proxy(mysqlPool, {}))), false);
  assert.equal(hasOneDatabase(postgresExecutor(new Proxy(sql, {}))), false);

  // A listener could switch the connection's database, even if it is added after the executor.
  pool.on("acquire", (_client) => {});
  mysqlPool.on("acquire", (_connection) => {});
  assert.equal(hasOneDatabase(overPg), false);
  assert.equal(hasOneDatabase(overMysql), false);

  // A subclass or a hand-written object could route in its own methods.
  assert.equal(hasOneDatabase(pgExecutor(new TenantPool() as never)), false);
  assert.equal(hasOneDatabase(postgresExecutor({ unsafe: sql.unsafe, begin: sql.begin })), false);
  await Promise.all([pool.end(), mysqlPool.end(), sql.end()]);
});

test("an 'acquire' listener makes hasOneDatabase() false, unless it is known to take no argument", async () => {
  // The listeners are given as source text, because a compiler may rewrite a function.
  const observing = [
    "() => {}",
    "async () => {}",
    "function () { return [1].map((n) => n); }",
    "async function count( ) {}",
    "({ count() {} }).count",
  ];
  const routing = [
    "(client) => {}",
    "client => client.query()",
    "async client => client.query()",
    "(...args) => {}",
    "(client = undefined) => {}",
    "({ query } = (() => ({}))()) => {}",
    "function () { return arguments[0]; }",
    "function () { return eval('argu' + 'ments'); }",
    "(function (...args) {}).bind(null)",
    "new Proxy(() => {}, {})",
  ];
  const pgPool = new pg.Pool();
  const mysqlPool = mysql.createPool({});
  const pools = [
    { client: "pg", pool: pgPool as EventEmitter, executor: pgExecutor(pgPool) },
    {
      client: "mysql2",
      pool: mysqlPool as unknown as EventEmitter,
      executor: mysqlExecutor(mysqlPool),
    },
  ];
  for (const { client, pool, executor } of pools) {
    pool.on("acquire", () => {});
    const allowedListeners = [...observing, ...routing].filter((source) => {
      const listener = new Function(`return ${source}`)();
      pool.on("acquire", listener);
      const hasOne = hasOneDatabase(executor);
      pool.off("acquire", listener);
      return hasOne;
    });
    assert.deepEqual({ client, allowedListeners }, { client, allowedListeners: observing });

    // Only the first listener remains. A copy of the executor counts as written by the user.
    assert.deepEqual(
      { client, original: hasOneDatabase(executor), copy: hasOneDatabase({ ...executor }) },
      { client, original: true, copy: false },
    );
  }
  await Promise.all([pgPool.end(), mysqlPool.end()]);
});

test("hasOneServer() is true for a plain Redis client, and false for a cluster or a function", () => {
  const clients = {
    ioredis: new Redis({ lazyConnect: true }),
    iovalkey: new Valkey({ lazyConnect: true }),
    nodeRedis: createClient(),
    nodeRedisPool: createClientPool(),
    ...IS_BUN && { bun: bunRedis("redis://127.0.0.1") },
    ioredisCluster: new Cluster([], { lazyConnect: true }),
    nodeRedisCluster: createCluster({ rootNodes: [] }),
    function: () => Promise.resolve(),
  };
  const routingClients = Object.entries(clients).filter(([, client]) => !hasOneServer(client));
  assert.deepEqual(routingClients.map(([name]) => name), [
    "ioredisCluster",
    "nodeRedisCluster",
    "function",
  ]);
});
