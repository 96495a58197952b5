/**
 * Tests that a store sends writes together only over a client that cannot choose a database for each tenant.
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

/** Returns methods that call those of the current tenant's client. */
function forwarding(clients: readonly object[], methods: string[]): Record<string, unknown> {
  return Object.fromEntries(methods.map((name) => {
    const bound = clients.map((client) => Reflect.get(client, name).bind(client));
    return [name, (...args: unknown[]) => bound[tenant.getStore() ?? 0](...args)];
  }));
}

const WRAPPERS: Readonly<Record<string, Wrap>> = {
  "a proxy": (clients) =>
    new Proxy(clients[0]!, {
      get(_first, name) {
        const own = clients[tenant.getStore() ?? 0]!;
        const value = Reflect.get(own, name);
        return typeof value === "function" ? value.bind(own) : value;
      },
    }),
  "an object": (clients, methods) => forwarding(clients, methods) as never,
  "an instance of another class": (clients, methods) => Object.create(forwarding(clients, methods)),
  "a client whose methods were replaced": (clients, methods) =>
    Object.defineProperties(
      clients[0]!,
      Object.getOwnPropertyDescriptors(forwarding(clients, methods)),
    ),
};

/** Each tenant handles its own ids at the same time, and then those of the other. */
async function assertSeparate(store: ClaimingStore): Promise<void> {
  const handle = async (id: string): Promise<string> => {
    const { kind } = await store.claim(id, "token", 60_000);
    await store.remember(id);
    return kind;
  };
  const round = async (ownerOf: (own: number) => number, name: string): Promise<Set<string>> => {
    const numbers = Array.from({ length: 40 }, (_, n) => n);
    return new Set(
      await Promise.all(
        TENANTS.flatMap((own) =>
          numbers.map((n) => tenant.run(own, () => handle(`${name}-${ownerOf(own)}-${n}`)))
        ),
      ),
    );
  };
  // Redis begins to send batches after it has found many marks on one server.
  for (let n = 0; n < 40; n++) await tenant.run(0, () => handle(`early-${n}`));
  assert.deepEqual({
    own: await round((own) => own, "order"),
    ownAgain: await round((own) => own, "order"),
    ofTheOther: await round((own) => 1 - own, "order"),
  }, { own: new Set(["claimed"]), ownAgain: new Set(["done"]), ofTheOther: new Set(["claimed"]) });
}

const ignore = await absentRedis();
const server = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const [name, wrap] of Object.entries(WRAPPERS)) {
  test(`sqlStore() keeps two tenants apart behind ${name}`, async () => {
    const databases = await Promise.all(TENANTS.map(() => openSqlite(":memory:")));
    try {
      const clients = databases.map(({ client }) => client as SqliteDatabase);
      const store = sqlStore(sqliteExecutor(wrap(clients, ["prepare"])));
      for (const own of TENANTS) await tenant.run(own, () => store.migrate());
      await assertSeparate(store);
    } finally {
      for (const { close } of databases) await close();
    }
  });

  test(`redisStore() keeps two tenants apart behind ${name}`, async () => {
    const clients = TENANTS.map((db) => new Redis(server().port, "127.0.0.1", { db }));
    try {
      await assertSeparate(redisStore(wrap(clients, ["call", "callBuffer"]), { prefix: name }));
    } finally {
      for (const client of clients) await client.quit();
    }
  }, { ignore });
}

// The clients below never connect.

test("a pool has one database until something can change it for each statement", async () => {
  class TenantPool extends pg.Pool {
    override connect(): never {
      throw new Error("not called");
    }
  }
  const [pool, mysqlPool, sql] = [new pg.Pool(), mysql.createPool({}), postgres3()];
  const listened = [pgExecutor(pool), mysqlExecutor(mysqlPool)];
  const plain = [...listened, postgresExecutor(sql)].map(hasOneDatabase);
  const proxied = [
    pgExecutor(new Proxy(pool, {})),
    mysqlExecutor(new Proxy(mysqlPool, {})),
    postgresExecutor(new Proxy(sql, {})),
  ].map(hasOneDatabase);
  pool.on("acquire", (_client) => {});
  mysqlPool.on("acquire", (_connection) => {});
  assert.deepEqual({
    plain,
    proxied,
    listened: listened.map(hasOneDatabase),
    subclass: hasOneDatabase(pgExecutor(new TenantPool() as never)),
    object: hasOneDatabase(postgresExecutor({ unsafe: sql.unsafe, begin: sql.begin })),
  }, {
    plain: [true, true, true],
    proxied: [false, false, false],
    listened: [false, false],
    subclass: false,
    object: false,
  });
  await Promise.all([pool.end(), mysqlPool.end(), sql.end()]);
});

test("a listener of acquire routes unless it is known to take no argument", async () => {
  // As source text, because a compiler may rewrite a function.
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
  const [pgPool, mysqlPool] = [new pg.Pool(), mysql.createPool({})];
  const pools = [
    { pool: pgPool as EventEmitter, executor: pgExecutor(pgPool) },
    { pool: mysqlPool as unknown as EventEmitter, executor: mysqlExecutor(mysqlPool) },
  ];
  for (const { pool, executor } of pools) {
    pool.on("acquire", () => {});
    const batching = [...observing, ...routing].filter((source) => {
      const listener = new Function(`return ${source}`)();
      pool.on("acquire", listener);
      const hasOne = hasOneDatabase(executor);
      pool.off("acquire", listener);
      return hasOne;
    });
    assert.deepEqual(
      { batching, itself: hasOneDatabase(executor), copy: hasOneDatabase({ ...executor }) },
      { batching: observing, itself: true, copy: false },
    );
  }
  await Promise.all([pgPool.end(), mysqlPool.end()]);
});

test("a client of Redis has one server, and a cluster or a function has not", () => {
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
  const others = Object.entries(clients).filter(([, client]) => !hasOneServer(client));
  assert.deepEqual(others.map(([name]) => name), [
    "ioredisCluster",
    "nodeRedisCluster",
    "function",
  ]);
});
