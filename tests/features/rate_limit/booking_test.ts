/**
 * Tests `book` of the rate limit stores where a server or a user is restricted, and after a lost race
 * in SQL. `booking_suite.ts` defines the terms.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { type CompanionStore, MemoryCompanionStore, sqlCompanion } from "@bq/core/companion";
import { redisRateLimitStore, type SqlExecutor, sqlRateLimitStore } from "@bq/core/rate-limit";
import { Cluster, Redis } from "ioredis";
import { sharedRateLimits } from "../../../features/companion/limits/rate_limits.ts";
import { Names } from "../../../features/companion/store/names.ts";
import { hasOneServer } from "../../../features/idempotency/redis_client.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import { bookOf } from "../../../runtime/api/booking.ts";
import { createStore } from "../../../transports/redis/companion/companion.ts";
import { absentMiniredis, startMiniredis } from "../../fixtures/brokers/miniredis.ts";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS, clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";
import { sqlStore } from "../companion/store_sql_suite.ts";
import { book, BOOKING_CASES, HOUR_MS, messageOf, startsLeft, windowOf } from "./booking_suite.ts";

/** The rules of `docs/reference/companion.md`, which do not allow `TIME`. */
const ACL_RULES = "on >secret ~{bq:companion}:* +@read +@write +@scripting +echo +info +wait";
/** The prefix of a window's key in a Redis companion. */
const RATE = "{bq:companion}:rate:";
const IN_BOTH_WINDOWS = messageOf({ 0: 1, 1: 1 });

const noRedis = await absentRedis({ own: true, cluster: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));
const cluster = brokerOfFile(noRedis, () => startRedis({ cluster: true }));
const noMiniredis = await absentMiniredis();
const miniredis = brokerOfFile(noMiniredis, startMiniredis);
const databases = await clientsOfFile();

/** Runs `body` with a companion's store as the documented Redis user, on an empty server. */
async function withRedisUser(
  body: (store: RateLimitStore, admin: Redis) => Promise<void>,
): Promise<void> {
  const admin = new Redis(redis().url);
  await admin.flushall();
  await admin.call("ACL", "SETUSER", "worker", ...ACL_RULES.split(" "));
  const { store } = createStore(`redis://worker:secret@127.0.0.1:${redis().port}`);
  try {
    await body(store.rateLimits(), admin);
  } finally {
    await store.close();
    await admin.quit();
  }
}

async function withCluster(body: (client: Cluster) => Promise<void>): Promise<void> {
  const client = new Cluster([{ host: "127.0.0.1", port: cluster().port }]);
  await body(client).finally(() => client.quit());
}

for (const [behaviour, run] of Object.entries(BOOKING_CASES)) {
  test(`the documented Redis user: ${behaviour}`, () => withRedisUser(run), { ignore: noRedis });

  test(
    `Redis Cluster with a hash tag: ${behaviour}`,
    () => withCluster((client) => run(redisRateLimitStore(client, { prefix: `{${tableName()}}` }))),
    { ignore: noRedis },
  );

  test(`gopher-lua: ${behaviour}`, async () => {
    const client = await RespClient.connect(miniredis().port);
    const store = redisRateLimitStore((args) => client.call(...args), {
      prefix: `{${tableName()}}`,
    });
    await run(store).finally(() => client.close());
  }, { ignore: noMiniredis });
}

test("without a hash tag, book() declines for a function, which may choose the server by key", async () => {
  const store = redisRateLimitStore(() => assert.fail("a command was sent"));
  const windows = [windowOf("a", 1), windowOf("b", 1)];
  assert.equal(await bookOf(store)!({ windows, messages: [IN_BOTH_WINDOWS] }), undefined);
});

test(
  "behind a proxy that sends a script to its first key's server, book() declines",
  () =>
    withRedisUser(async (_, admin) => {
      // Two databases stand for the servers. `silentEmit` makes the client pass for plain ioredis.
      const servers = [1, 2].map((db) => admin.duplicate({ db }));
      const serverByKey = new Map<string, Redis>();
      const client = {
        silentEmit() {},
        call: ([command, ...args]: string[], firstKey: string) =>
          serverByKey.getOrInsert(firstKey, servers[serverByKey.size % 2]!).call(command!, ...args),
      };
      const store = redisRateLimitStore(client);
      const windows = [windowOf("a", 1), windowOf("b", 1)];
      try {
        assert.ok(hasOneServer(client));
        assert.equal(await bookOf(store)!({ windows, messages: [IN_BOTH_WINDOWS] }), undefined);
        assert.deepEqual(await startsLeft(store, windows), [1, 1]);
      } finally {
        await Promise.all(servers.map((server) => server.quit()));
      }
    }),
  { ignore: noRedis },
);

test(
  "on a cluster without a hash tag, book() declines, and counts nothing",
  () =>
    withCluster(async (client) => {
      const store = redisRateLimitStore(client);
      const booking = {
        windows: [windowOf("a", 1), windowOf("b", 1)],
        messages: [IN_BOTH_WINDOWS],
      };

      assert.equal(await bookOf(store)!(booking), undefined);

      assert.deepEqual(await startsLeft(store, booking.windows), [1, 1]);
    }),
  { ignore: noRedis },
);

test(
  "book() rejects after another error of Redis, and books again afterwards",
  () =>
    withRedisUser(async (_, admin) => {
      const store = redisRateLimitStore(admin);
      const windows = [windowOf("a", 2), windowOf("b", 2)];
      await admin.set("bq:rate:b", "not a hash");
      await assert.rejects(book(store, windows, [IN_BOTH_WINDOWS]), /WRONGTYPE/);

      await admin.del("bq:rate:b");
      await book(store, windows, [IN_BOTH_WINDOWS]);

      assert.deepEqual(await startsLeft(store, windows), [1, 1]);
    }),
  { ignore: noRedis },
);

test("a full Redis books new and existing windows", () =>
  withRedisUser(async (store, admin) => {
    const windows = [windowOf("total/1", 2), windowOf("total/1/ann", 2)];
    await admin.config("SET", "maxmemory", "1");
    try {
      await assert.rejects(admin.set("a", "b"), /OOM/);
      for (const left of [1, 0]) {
        await book(store, windows, [IN_BOTH_WINDOWS]);
        assert.deepEqual(await startsLeft(store, windows), [left, left]);
      }
    } finally {
      await admin.config("SET", "maxmemory", "0");
    }
  }), { ignore: noRedis });

test(
  "a Redis companion lets only keyed windows expire, and stores no guard",
  () =>
    withRedisUser(async (store, admin) => {
      // The limit is named `api/2`, so the first name looks like one with a key.
      const [total, keyed] = [`api/2/${HOUR_MS}`, `api/2/${HOUR_MS}/ann`];
      const windows = [
        windowOf("guard", 1),
        { ...windowOf(total, 5), isKeyed: false },
        { ...windowOf(keyed, 5), isKeyed: true },
      ];
      // Release 0.20.0 would delete the window at the end that it has listed.
      await admin.zadd("{bq:companion}:rate_ends", 1, total);

      await book(store, windows, [messageOf({ 0: 0, 1: 1, 2: 1 })]);

      assert.deepEqual((await admin.keys("*")).sort(), [RATE + total, RATE + keyed]);
      assert.equal(await admin.pttl(RATE + total), -1);
      const [endsAtMs] = (await admin.hget(RATE + keyed, "1"))!.split(" ");
      assert.equal(await admin.pexpiretime(RATE + keyed), Number(endsAtMs));
    }),
  { ignore: noRedis },
);

test("a companion books under the names that it takes under, unless its store cannot book", async () => {
  const scoped = (store: CompanionStore): RateLimitStore =>
    sharedRateLimits(store, new Names(memory()), systemClock)();
  const booking = { windows: [windowOf("a", 3)], messages: [messageOf({ 0: 1 })] };
  const store = new MemoryCompanionStore();
  await book(scoped(store), booking.windows, booking.messages);

  const builtIn = store.rateLimits();
  const take: RateLimitStore["take"] = (name, request) => builtIn.take(name, request);
  for (const limits of [{ take }, { ...builtIn, take }]) {
    store.rateLimits = () => limits;
    assert.equal(await bookOf(scoped(store))!(booking), undefined);
  }

  assert.deepEqual(await startsLeft(scoped(store), booking.windows), [2]);
});

for (const { name, ignore, url, open } of databases) {
  test(
    `${name}: a booking that loses the race for one row is subtracted from the others`,
    async () => {
      const [{ executor, close }, table] = [await open(), tableName()];
      const rival = sqlRateLimitStore(executor, { table });
      const windows = [windowOf("total", 5), windowOf("ann", 1, 2), windowOf("bob", 5, 2)];
      let bobWrites = 0;
      const overtaken: SqlExecutor = {
        dialect: executor.dialect,
        query: (sql, values) => executor.query(sql, values),
        transaction: (work) => executor.transaction(work),
        async execute(sql, values) {
          if (values?.includes("bob")) bobWrites++;
          if (values?.includes("ann")) await rival.take("ann", { count: 1, ...windows[1]! });
          return await executor.execute(sql, values);
        },
      };
      try {
        await rival.migrate();
        await rival.take("total", { count: 1, ...windows[0]! });

        const { refusals } = await book(sqlRateLimitStore(overtaken, { table }), windows, [
          messageOf({ 0: 1, 1: 1 }),
          messageOf({ 0: 1, 2: 1 }),
        ]);

        assert.deepEqual(refusals.map((refusal) => refusal?.window), [1, undefined]);
        // The total has counted the rival's start and bob's.
        assert.deepEqual(await startsLeft(rival, windows), [3, 0, 4]);
        assert.equal(bobWrites, 1, "the message that was not in the race keeps its starts");
      } finally {
        await executor.execute(`DROP TABLE ${table}`);
        await close();
      }
    },
    { ignore },
  );

  test(`${name}: a lost race for a row that still has room repeats only that row`, async () => {
    const [{ executor, close }, table] = [await open(), tableName()];
    const rival = sqlRateLimitStore(executor, { table });
    const windows = [windowOf("total", 5), windowOf("ann", 5, 2)];
    const writes: unknown[] = [];
    const overtaken: SqlExecutor = {
      dialect: executor.dialect,
      query: (sql, values) => executor.query(sql, values),
      transaction: (work) => executor.transaction(work),
      async execute(sql, values) {
        writes.push(values?.find((value) => value === "total" || value === "ann"));
        if (writes.length === 2) await rival.take("ann", { count: 1, ...windows[1]! });
        return await executor.execute(sql, values);
      },
    };
    try {
      await rival.migrate();

      await book(sqlRateLimitStore(overtaken, { table }), windows, [IN_BOTH_WINDOWS]);

      assert.deepEqual(writes, ["total", "ann", "ann"]);
      assert.deepEqual(await startsLeft(rival, windows), [4, 3]);
    } finally {
      await executor.execute(`DROP TABLE ${table}`);
      await close();
    }
  }, { ignore });

  if (name !== "pg" && name !== "mysql2") continue;

  for (const [behaviour, run] of Object.entries(BOOKING_CASES)) {
    test(`${name}, a user who may not create tables: ${behaviour}`, async () => {
      const [owner, table] = [await open(), tableName()];
      await sqlCompanion(owner.executor, { table }).migrate();
      await owner.executor.execute(
        `CREATE USER ${table} ${name === "pg" ? "PASSWORD" : "IDENTIFIED BY"} 'secret'`,
      );
      if (name === "pg") await owner.executor.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC");
      for (const suffix of ["timers", "workers", "minutes", "pauses", "counters", "rates"]) {
        await owner.executor.execute(
          `GRANT SELECT, INSERT, UPDATE, DELETE ON ${table}_${suffix} TO ${table}`,
        );
      }
      const userUrl = Object.assign(new URL(url!()), { username: table, password: "secret" });
      const user = CLIENT_OPENERS[name](userUrl.href);
      try {
        await run(sqlStore(user.executor, table).rateLimits());
      } finally {
        await Promise.all([user.close(), owner.close()]);
      }
    }, { ignore });
  }
}
