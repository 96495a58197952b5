/**
 * Tests the Redis and SQL stores of `features/rate_limit/`, with every supported client.
 *
 * A _start_ is permission for one message to begin. `take()` requests `count` starts from the limit
 * with a given _name_, and a count of 0 only reads the limit. The limit's sliding _window_ consists
 * of _entries_, each a group of starts that expire together.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import postgres from "postgres";
import { BabelQueue, memory, RateLimitError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { createCommandSender } from "../../../features/idempotency/redis_client.ts";
import {
  postgresExecutor,
  type RateLimitStore,
  redisRateLimitStore,
  type SqlExecutor,
  type SqlRateLimitStore,
  sqlRateLimitStore,
} from "../../../features/rate_limit/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { BOOKING_CASES } from "./booking_suite.ts";
import { countStarts, maxStartsWithin, type RecordedGrant, recordingStore } from "./fixture.ts";
import { redisClientsOfFile } from "../idempotency/stores.ts";

const URN = "urn:babel:orders:created";
const HOUR_MS = 3_600_000;

/** An empty store, with functions that inspect its stored data. */
interface StoreFixture {
  readonly store: Required<RateLimitStore>;
  /** Returns the number of entries in a limit's window. */
  countEntries(name: string): Promise<number>;
  /** Returns the number of keys or rows. */
  countNames(): Promise<number>;
}

/** Declares a test for one kind of store. */
type StoreTest<T> = (behaviour: string, body: (fixture: T) => Promise<void>) => void;

function assertWaitIsAbout(waitMs: number, expectedMs: number): void {
  // The wait shrinks as real time passes, and ten minutes is a margin that no test reaches. The
  // stores round the current time up, which can add 1 ms.
  assert.ok(
    waitMs > expectedMs - 600_000 && waitMs <= expectedMs + 1,
    `the wait is ${waitMs} ms, expected about ${expectedMs} ms`,
  );
}

function testCommonBehaviour(testStore: StoreTest<StoreFixture>): void {
  for (const [behaviour, run] of Object.entries(BOOKING_CASES)) {
    testStore(behaviour, ({ store }) => run(store));
  }

  testStore(
    "take() grants up to max, and returns the starts left and the wait",
    async ({ store }) => {
      const take = (count: number) => store.take("a", { count, max: 5, perMs: HOUR_MS });
      assert.deepEqual(await take(0), { taken: 0, left: 5, waitMs: 0 });
      assert.deepEqual(await take(2), { taken: 2, left: 3, waitMs: 0 });
      const requests = [{ count: 9, granted: 3 }, { count: 1, granted: 0 }, {
        count: 0,
        granted: 0,
      }];
      for (const { count, granted } of requests) {
        const { taken, left, waitMs } = await take(count);
        assert.deepEqual({ count, taken, left }, { count, taken: granted, left: 0 });
        assertWaitIsAbout(waitMs, HOUR_MS);
      }
    },
  );

  testStore(
    "concurrent take() calls are granted exactly max starts in total",
    async ({ store }) => {
      const take = () => store.take("a", { count: 3, max: 50, perMs: HOUR_MS });
      const grants = await Promise.all(Array.from({ length: 30 }, take));
      assert.equal(grants.reduce((sum, { taken }) => sum + taken, 0), 50);
    },
  );

  testStore("take() with `whole` grants all of the count or none", async ({ store }) => {
    const take = (count: number) =>
      store.take("a", { count, max: 10, perMs: HOUR_MS, whole: true });
    assert.deepEqual(await take(11), { taken: 0, left: 10, waitMs: 0 });
    assert.deepEqual(await take(7), { taken: 7, left: 3, waitMs: 0 });
    assert.deepEqual(await take(4), { taken: 0, left: 3, waitMs: 0 });
    assert.deepEqual(await take(0), { taken: 0, left: 3, waitMs: 0 });
    assert.equal((await take(3)).taken, 3);
  });

  testStore("a grant is stored as one entry, whatever its count and max", async (fixture) => {
    for (const max of [10, 90_000, 1e15]) {
      const request = { count: max / 2, max, perMs: HOUR_MS, whole: true };
      assert.equal((await fixture.store.take(`${max}`, request)).taken, max / 2);
      const entries = await fixture.countEntries(`${max}`);
      assert.deepEqual({ max, entries }, { max, entries: 1 });
    }
  });

  testStore("take() never exceeds the limit in any sliding window", async ({ store }) => {
    const max = 6;
    const perMs = 40;
    const grants: RecordedGrant[] = [];
    const recorded = recordingStore(store, grants);
    // One early start puts the others out of step with any fixed window.
    await recorded.take("a", { count: 1, max, perMs });
    await systemClock.sleep(perMs / 2);
    await Promise.all([1, 2, 3].map(async (count) => {
      while (countStarts(grants) < 4 * max) {
        await systemClock.sleep((await recorded.take("a", { count, max, perMs })).waitMs);
      }
    }));
    const maxStarts = maxStartsWithin(perMs, grants);
    assert.ok(maxStarts <= max, `${maxStarts} starts in one window: ${JSON.stringify(grants)}`);
  });

  testStore(
    "starts expire independently, and a lower max lengthens the wait",
    async ({ store }) => {
      for (const perMs of [20, HOUR_MS, 2 * HOUR_MS]) {
        await store.take("a", { count: 2, max: 6, perMs });
      }
      const readLimit = (max: number) => store.take("a", { count: 0, max, perMs: HOUR_MS });
      await eventually(async () => (await readLimit(6)).left === 2);
      // Four starts remain. Two expire in an hour, which makes room if `max` is 3, but not 2.
      assertWaitIsAbout((await readLimit(3)).waitMs, HOUR_MS);
      assertWaitIsAbout((await readLimit(2)).waitMs, 2 * HOUR_MS);
    },
  );

  testStore(
    "pause() blocks grants until the longest pause expires, and keeps earlier starts",
    async ({ store }) => {
      const take = (name: string) => store.take(name, { count: 1, max: 2, perMs: HOUR_MS });
      await store.pause("a", 2 * HOUR_MS);
      await store.pause("a", 1);
      const { taken, left, waitMs } = await take("a");
      assert.deepEqual({ taken, left }, { taken: 0, left: 0 });
      assertWaitIsAbout(waitMs, 2 * HOUR_MS);

      // One start before a short pause and one after it use up the limit of 2.
      assert.equal((await take("b")).taken, 1);
      await store.pause("b", 10.5);
      await eventually(async () => (await take("b")).taken === 1);
      assertWaitIsAbout((await take("b")).waitMs, HOUR_MS);
    },
  );

  testStore("similar, long and unusual names each have their own limit", async ({ store }) => {
    // A name over 255 bytes is stored as its digest, so the last name imitates the digest of
    // `long`. 120 is the character code of "x".
    const long = "x".repeat(70_000);
    const digest = await crypto.subtle.digest("SHA-256", new Uint16Array(long.length).fill(120));
    const hex = Array.from(new Uint8Array(digest), (byte) => byte.toString(16).padStart(2, "0"));
    const names = [
      ...["", "a", "A", "a ", "á", "a\u0301", "a\0", "😀", "😁", "\ud83d", "\ufffd", "?'; --"],
      ...["x".repeat(255), "é".repeat(128), long, `${long}y`, `sha256:${hex.join("")}`],
    ];
    for (const expected of [1, 0]) {
      for (const name of names) {
        const { taken } = await store.take(name, { count: 1, max: 1, perMs: HOUR_MS });
        assert.equal(
          taken,
          expected,
          `${JSON.stringify(name.slice(0, 20))} was granted ${taken}, expected ${expected}`,
        );
      }
    }
  });

  testStore(
    "a very large limit merges its starts into at most two entries",
    async ({ store, countEntries }) => {
      const max = 1e15;
      // Start times are rounded up to a thousandth of `perMs`, here an hour. So the starts share
      // one entry, or two if the test runs across a full hour.
      for (let n = 1; n <= 10; n++) {
        const { left } = await store.take("a", { count: 1e13 + 1, max, perMs: 1_000 * HOUR_MS });
        assert.equal(left, max - n * (1e13 + 1));
        await systemClock.sleep(1);
      }
      const entryCount = await countEntries("a");
      assert.ok(entryCount <= 2, `the window has ${entryCount} entries`);
    },
  );

  testStore("take() deletes expired entries", async ({ store, countEntries }) => {
    for (const perMs of [5, 10, HOUR_MS]) await store.take("a", { count: 1, max: 9, perMs });
    const take = (count: number) => store.take("a", { count, max: 9, perMs: 2 * HOUR_MS });
    await eventually(async () => (await take(0)).left === 8);
    await take(1);
    // Only the one-hour entry and the new entry remain.
    assert.equal(await countEntries("a"), 2);
  });

  testStore("a huge perMs or pause is capped at 1e13 ms", async ({ store }) => {
    const take = (name: string) =>
      store.take(name, { count: 1, max: 1, perMs: Number.MAX_SAFE_INTEGER });
    assert.equal((await take("a")).taken, 1);
    await store.pause("b", 1e300);
    for (const name of ["a", "b"]) assertWaitIsAbout((await take(name)).waitMs, 1e13);
  });

  testStore(
    "a count of 0, an invalid request and an aborted request store nothing",
    async ({ store, countNames }) => {
      const request = { count: 1, max: 1, perMs: HOUR_MS };
      await store.take("a", { ...request, count: 0 });
      for (const [name, value] of Object.entries({ count: -1, max: 0, perMs: NaN })) {
        const refusal = { code: "invalid_option", message: new RegExp(`${name}.*${value}`) };
        await assert.rejects(
          store.take("a", { ...request, [name]: value }),
          refusal,
          `take() must reject ${name}: ${value} as an invalid option`,
        );
      }
      await assert.rejects(store.pause("a", NaN), { code: "invalid_option" });
      const signal = AbortSignal.abort(new Error("too late"));
      await assert.rejects(store.take("a", { ...request, signal }), /too late/);
      assert.equal(await countNames(), 0);
    },
  );

  testStore("a RateLimitError in one client pauses another", async ({ store }) => {
    const limit = { max: 100, perMs: 1_000 };
    const waits: number[] = [];
    const watchedStore: RateLimitStore = {
      async take(name, request) {
        const grant = await store.take(name, request);
        waits.push(grant.waitMs);
        return grant;
      },
    };
    const createClient = (store: RateLimitStore): BabelQueue =>
      new BabelQueue(memory(), { queue: "shop", rateLimit: { ...limit, store }, onEvent() {} });
    const first = createClient(store);
    const second = createClient(watchedStore);
    let runs = 0;
    first.handle(URN, () => Promise.reject(new RateLimitError("3600")));
    second.handle(URN, () => void runs++);
    const stop = new AbortController();
    const running = [first, second].map((bq) => bq.run({ signal: stop.signal }));
    try {
      await second.publish(URN, {});
      await eventually(() => runs === 1);

      // The first client's handler pauses the limit, named `<queue>/<perMs>`, for 3,600 s.
      await first.publish(URN, {});
      await eventually(async () =>
        (await store.take("shop/1000", { ...limit, count: 0 })).waitMs > 0
      );
      await second.publish(URN, {});
      await eventually(() => waits.at(-1)! > 0);
      assertWaitIsAbout(waits.at(-1)!, HOUR_MS);
    } finally {
      stop.abort();
      await Promise.all(running);
      await Promise.all([first.close(), second.close()]);
    }
    assert.equal(runs, 1);
  });

  testStore(
    "a RateLimitError with keyOnly pauses its key in another client, and no other key",
    async ({ store }) => {
      const limit = { max: 100, perMs: 1_000 };
      const refused: string[] = [];
      const watchedStore: RateLimitStore = {
        async take(name, request) {
          const grant = await store.take(name, request);
          if (grant.waitMs > limit.perMs) refused.push(name);
          return grant;
        },
      };
      const createClient = (store: RateLimitStore): BabelQueue =>
        new BabelQueue(memory(), {
          queue: "shop",
          rateLimit: { ...limit, key: ({ data }) => data.shop, store },
          onEvent() {},
        });
      const first = createClient(store);
      const second = createClient(watchedStore);
      const served: unknown[] = [];
      first.handle(URN, () => Promise.reject(new RateLimitError("3600", { keyOnly: true })));
      second.handle(URN, ({ shop }) => void served.push(shop));
      const stop = new AbortController();
      const running = [first, second].map((bq) => bq.run({ signal: stop.signal }));
      try {
        await first.publish(URN, { shop: "north" });
        await eventually(async () =>
          (await store.take("shop/1000/north", { ...limit, count: 0 })).waitMs > 0
        );
        for (const shop of ["north", "south"]) await second.publish(URN, { shop });
        await eventually(() => served.length > 0 && refused.length > 0);
      } finally {
        stop.abort();
        await Promise.all(running);
        await Promise.all([first.close(), second.close()]);
      }
      assert.deepEqual({ served, refused }, { served: ["south"], refused: ["shop/1000/north"] });
    },
  );
}

/** Writes two limits that last an hour, and one that expires almost immediately. */
async function writeThreeNames(store: Required<RateLimitStore>): Promise<void> {
  await store.take("used", { count: 1, max: 1, perMs: HOUR_MS });
  await store.take("paused", { count: 1, max: 1, perMs: 1 });
  await store.pause("paused", HOUR_MS);
  await store.take("unused", { count: 1, max: 1, perMs: 1 });
}

for (const { name, ignore, open } of await redisClientsOfFile()) {
  const testStore: StoreTest<StoreFixture> = (behaviour, body) =>
    test(`redis, ${name}: ${behaviour}`, async () => {
      const [client, close] = await open();
      const [prefix, send] = [`{${tableName()}}:`, createCommandSender(client)];
      try {
        await body({
          store: redisRateLimitStore(client, { prefix }),
          // Four fields of the hash are not entries: `first`, `last`, `used` and `paused`.
          countEntries: async (name) =>
            Number(await send(["HLEN", prefix + name], prefix + name)) - 4,
          countNames: async () => (await send(["KEYS", `${prefix}*`], prefix) as unknown[]).length,
        });
      } finally {
        await close();
      }
    }, { ignore });
  testCommonBehaviour(testStore);

  testStore(
    "an unused limit's key expires, but a used or paused limit's key stays",
    async ({ store, countNames }) => {
      await writeThreeNames(store);
      await eventually(async () => await countNames() === 2);
      const readLimit = (name: string) => store.take(name, { count: 0, max: 1, perMs: HOUR_MS });
      assertWaitIsAbout((await readLimit("used")).waitMs, HOUR_MS);
      assertWaitIsAbout((await readLimit("paused")).waitMs, HOUR_MS);
    },
  );
}

const databases = await clientsOfFile();
for (const { name, ignore, open } of databases) {
  const testStore: StoreTest<
    StoreFixture & { store: SqlRateLimitStore; executor: SqlExecutor; table: string }
  > = (
    behaviour,
    body,
  ) =>
    test(`sql, ${name}: ${behaviour}`, async () => {
      const { executor, close } = await open();
      const table = tableName();
      const store = sqlRateLimitStore(executor, { table });
      try {
        await Promise.all([store.migrate(), store.migrate()]);
        await body({
          store,
          executor,
          table,
          async countEntries(name) {
            const [row] = await executor.query(`SELECT starts FROM ${table} WHERE name = ?`, [
              name,
            ]);
            return JSON.parse(String(row!["starts"])).length;
          },
          countNames: async () => (await executor.query(`SELECT revision FROM ${table}`)).length,
        });
      } finally {
        await executor.execute(`DROP TABLE IF EXISTS ${table}`);
        await close();
      }
    }, { ignore });
  testCommonBehaviour(testStore);

  testStore(
    "some expired rows are deleted automatically, and purge() deletes the rest",
    async (fixture) => {
      const { store, executor, table, countNames } = fixture;
      const rows = Array.from({ length: 1_100 }, (_, n) => `('old${n}', '[]', 0, 0, 'r')`);
      await executor.execute(`INSERT INTO ${table} VALUES ${rows.join(", ")}`);
      await writeThreeNames(store);
      // The automatic purge after the first insert deletes 500 rows, leaving 600 old and 3 new.
      assert.equal(await countNames(), 603);

      // `purge()` deletes the 600 old rows, and "unused" once it has expired.
      let purged = 0;
      await eventually(async () => {
        purged += await store.purge();
        return purged === 601;
      });
      await store.migrate();
      assert.equal(await countNames(), 2);
    },
  );
}

const postgresServer = databases.find(({ name }) => name === "postgres")!;
test(
  "sql, postgres: the limit is enforced with a custom schema, camelCase columns and serializable transactions",
  async () => {
    const sql = postgres(postgresServer.url!(), {
      onnotice() {},
      transform: postgres.camel,
      connection: { default_transaction_isolation: "serializable" },
    });
    const [executor, schema] = [postgresExecutor(sql), tableName()];
    await executor.execute(`CREATE SCHEMA ${schema}`);
    try {
      const store = sqlRateLimitStore(executor, { schema });
      await store.migrate();
      const take = () => store.take("a", { count: 1, max: 15, perMs: HOUR_MS });
      const grants = await Promise.all(Array.from({ length: 20 }, take));
      assert.equal(grants.filter(({ taken }) => taken === 1).length, 15);
      const rows = await executor.query(`SELECT name FROM ${schema}.babelqueue_rate_limits`);
      assert.deepEqual(rows, [{ name: "a" }]);
    } finally {
      await executor.execute(`DROP SCHEMA ${schema} CASCADE`);
      await sql.end();
    }
  },
  { ignore: postgresServer.ignore },
);

test("creating a store throws for an unsupported client or an invalid option", () => {
  const send = (): Promise<unknown> => Promise.resolve();
  const cases = [
    { what: "an empty object as a Redis client", create: () => redisRateLimitStore({} as never) },
    {
      what: "the table option on Redis",
      create: () => redisRateLimitStore(send, { table: "a" } as never),
    },
    { what: "a function as a SQL executor", create: () => sqlRateLimitStore(send as never) },
    {
      what: "a table name with a space",
      create: () =>
        sqlRateLimitStore({ dialect: "sqlite", transaction: send } as never, { table: "a b" }),
    },
  ];
  for (const { what, create } of cases) {
    assert.throws(create, { code: "invalid_option" }, `${what} must throw invalid_option`);
  }
});
