/**
 * Tests every store of rate limits, over every client: the window, pauses, names, and the size of what it keeps.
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
import { type Granted, maxStartsWithin, recordingStore, startsOf } from "./fixture.ts";
import { redisClientsOfFile } from "../idempotency/stores.ts";

const URN = "urn:babel:orders:created";
const HOUR_MS = 3_600_000;

/** An empty store, and a look at what it keeps. */
interface Opened {
  readonly store: Required<RateLimitStore>;
  /** Returns the number of entries that the window of a name has. */
  entries(name: string): Promise<number>;
  /** Returns the number of keys or rows. */
  names(): Promise<number>;
}

/** Declares a test for one kind of store. */
type On<T> = (behaviour: string, body: (opened: T) => Promise<void>) => void;

function assertAbout(waitMs: number, expectedMs: number): void {
  // No test lasts ten minutes.
  assert.ok(waitMs > expectedMs - 600_000 && waitMs <= expectedMs + 1, `a wait of ${waitMs} ms`);
}

function everyStore(on: On<Opened>): void {
  on("grants up to the limit, and says what is left and how long to wait", async ({ store }) => {
    const take = (count: number) => store.take("a", { count, max: 5, perMs: HOUR_MS });
    assert.deepEqual(await take(0), { taken: 0, left: 5, waitMs: 0 });
    assert.deepEqual(await take(2), { taken: 2, left: 3, waitMs: 0 });
    for (const [count, expected] of [[9, 3], [1, 0], [0, 0]] as const) {
      const { taken, left, waitMs } = await take(count);
      assert.deepEqual([taken, left], [expected, 0]);
      assertAbout(waitMs, HOUR_MS);
    }
  });

  on("grants exactly the limit to takes at the same time", async ({ store }) => {
    const take = () => store.take("a", { count: 3, max: 50, perMs: HOUR_MS });
    const grants = await Promise.all(Array.from({ length: 30 }, take));
    assert.equal(grants.reduce((sum, { taken }) => sum + taken, 0), 50);
  });

  on("never passes the limit while the window slides", async ({ store }) => {
    const [max, perMs] = [6, 40];
    const grants: Granted[] = [];
    const recorded = recordingStore(store, grants);
    // One early start puts the others out of step with any fixed window.
    await recorded.take("a", { count: 1, max, perMs });
    await systemClock.sleep(perMs / 2);
    await Promise.all([1, 2, 3].map(async (count) => {
      while (startsOf(grants) < 4 * max) {
        await systemClock.sleep((await recorded.take("a", { count, max, perMs })).waitMs);
      }
    }));
    assert.ok(maxStartsWithin(perMs, grants) <= max, JSON.stringify(grants));
  });

  on("frees each start by itself, and follows a limit that is lowered", async ({ store }) => {
    for (const perMs of [20, HOUR_MS, 2 * HOUR_MS]) {
      await store.take("a", { count: 2, max: 6, perMs });
    }
    const look = (max: number) => store.take("a", { count: 0, max, perMs: HOUR_MS });
    await eventually(async () => (await look(6)).left === 2);
    assertAbout((await look(3)).waitMs, HOUR_MS);
    assertAbout((await look(2)).waitMs, 2 * HOUR_MS);
  });

  on("grants nothing in a pause, keeps the longer one, and forgets no start", async ({ store }) => {
    const take = (name: string) => store.take(name, { count: 1, max: 2, perMs: HOUR_MS });
    await store.pause("a", 2 * HOUR_MS);
    await store.pause("a", 1);
    const { taken, left, waitMs } = await take("a");
    assert.deepEqual([taken, left], [0, 0]);
    assertAbout(waitMs, 2 * HOUR_MS);
    assert.equal((await take("b")).taken, 1);
    await store.pause("b", 10.5);
    await eventually(async () => (await take("b")).taken === 1);
    assertAbout((await take("b")).waitMs, HOUR_MS);
  });

  on("keeps names of any text apart", async ({ store }) => {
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
        assert.equal(taken, expected, JSON.stringify(name.slice(0, 20)));
      }
    }
  });

  on("keeps the starts of a large limit in few entries", async ({ store, entries }) => {
    const max = 1e15;
    // A thousandth of the span is an hour, so the starts fall into one entry, or two at the full hour.
    for (let n = 1; n <= 10; n++) {
      const { left } = await store.take("a", { count: 1e13 + 1, max, perMs: 1_000 * HOUR_MS });
      assert.equal(left, max - n * (1e13 + 1));
      await systemClock.sleep(1);
    }
    assert.ok(await entries("a") <= 2);
  });

  on("drops the entries that have ended", async ({ store, entries }) => {
    for (const perMs of [5, 10, HOUR_MS]) await store.take("a", { count: 1, max: 9, perMs });
    const take = (count: number) => store.take("a", { count, max: 9, perMs: 2 * HOUR_MS });
    await eventually(async () => (await take(0)).left === 8);
    await take(1);
    assert.equal(await entries("a"), 2);
  });

  on("takes the longest span and pause", async ({ store }) => {
    const take = (name: string) =>
      store.take(name, { count: 1, max: 1, perMs: Number.MAX_SAFE_INTEGER });
    assert.equal((await take("a")).taken, 1);
    await store.pause("b", 1e300);
    for (const name of ["a", "b"]) assertAbout((await take(name)).waitMs, 1e13);
  });

  on("writes nothing for a look, a wrong request or an aborted one", async ({ store, names }) => {
    const request = { count: 1, max: 1, perMs: HOUR_MS };
    await store.take("a", { ...request, count: 0 });
    for (const [name, value] of [["count", -1], ["max", 0], ["perMs", NaN]] as const) {
      const refusal = { code: "invalid_option", message: new RegExp(`${name}.*${value}`) };
      await assert.rejects(store.take("a", { ...request, [name]: value }), refusal);
    }
    await assert.rejects(store.pause("a", NaN), { code: "invalid_option" });
    const signal = AbortSignal.abort(new Error("too late"));
    await assert.rejects(store.take("a", { ...request, signal }), /too late/);
    assert.equal(await names(), 0);
  });

  on("a RateLimitError in one client pauses another", async ({ store }) => {
    const limit = { max: 100, perMs: 1_000 };
    const waits: number[] = [];
    const watched: RateLimitStore = {
      async take(name, request) {
        const grant = await store.take(name, request);
        waits.push(grant.waitMs);
        return grant;
      },
    };
    const [first, second] = [store, watched].map((store) =>
      new BabelQueue(memory(), { queue: "shop", rateLimit: { ...limit, store }, onEvent() {} })
    ) as [BabelQueue, BabelQueue];
    let runs = 0;
    first.handle(URN, () => Promise.reject(new RateLimitError("3600")));
    second.handle(URN, () => void runs++);
    const stop = new AbortController();
    const running = [first, second].map((bq) => bq.run({ signal: stop.signal }));
    try {
      await second.publish(URN, {});
      await eventually(() => runs === 1);
      await first.publish(URN, {});
      await eventually(async () =>
        (await store.take("shop/1000", { ...limit, count: 0 })).waitMs > 0
      );
      await second.publish(URN, {});
      await eventually(() => waits.at(-1)! > 0);
      assertAbout(waits.at(-1)!, HOUR_MS);
    } finally {
      stop.abort();
      await Promise.all(running);
      await Promise.all([first.close(), second.close()]);
    }
    assert.equal(runs, 1);
  });

  on(
    "a RateLimitError with keyOnly pauses its key in another client, and no other key",
    async ({ store }) => {
      const limit = { max: 100, perMs: 1_000 };
      const refused: string[] = [];
      const watched: RateLimitStore = {
        async take(name, request) {
          const grant = await store.take(name, request);
          if (grant.waitMs > limit.perMs) refused.push(name);
          return grant;
        },
      };
      const [first, second] = [store, watched].map((store) =>
        new BabelQueue(memory(), {
          queue: "shop",
          rateLimit: { ...limit, key: ({ data }) => data.shop, store },
          onEvent() {},
        })
      ) as [BabelQueue, BabelQueue];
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

/** Writes a name that soon counts no more, and two that count for an hour. */
async function writeThreeNames(store: Required<RateLimitStore>): Promise<void> {
  await store.take("used", { count: 1, max: 1, perMs: HOUR_MS });
  await store.take("paused", { count: 1, max: 1, perMs: 1 });
  await store.pause("paused", HOUR_MS);
  await store.take("unused", { count: 1, max: 1, perMs: 1 });
}

for (const { name, ignore, open } of await redisClientsOfFile()) {
  const on: On<Opened> = (behaviour, body) =>
    test(`redis, ${name}: ${behaviour}`, async () => {
      const [client, close] = await open();
      const [prefix, send] = [`${tableName()}:`, createCommandSender(client)];
      try {
        await body({
          store: redisRateLimitStore(client, { prefix }),
          entries: async (name) => Number(await send(["HLEN", prefix + name], prefix + name)) - 4,
          names: async () => (await send(["KEYS", `${prefix}*`], prefix) as unknown[]).length,
        });
      } finally {
        await close();
      }
    }, { ignore });
  everyStore(on);

  on("the key of an unused name expires", async ({ store, names }) => {
    await writeThreeNames(store);
    await eventually(async () => await names() === 2);
  });
}

const databases = await clientsOfFile();
for (const { name, ignore, open } of databases) {
  const on: On<Opened & { store: SqlRateLimitStore; executor: SqlExecutor; table: string }> = (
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
          async entries(name) {
            const [row] = await executor.query(`SELECT starts FROM ${table} WHERE name = ?`, [
              name,
            ]);
            return JSON.parse(String(row!["starts"])).length;
          },
          names: async () => (await executor.query(`SELECT revision FROM ${table}`)).length,
        });
      } finally {
        await executor.execute(`DROP TABLE IF EXISTS ${table}`);
        await close();
      }
    }, { ignore });
  everyStore(on);

  on("expired rows go by themselves, and purge() takes the rest", async (opened) => {
    const { store, executor, table, names } = opened;
    const rows = Array.from({ length: 1_100 }, (_, n) => `('old${n}', '[]', 0, 0, 'r')`);
    await executor.execute(`INSERT INTO ${table} VALUES ${rows.join(", ")}`);
    await writeThreeNames(store);
    assert.equal(await names(), 603);
    let purged = 0;
    await eventually(async () => (purged += await store.purge()) === 601);
    await store.migrate();
    assert.equal(await names(), 2);
  });
}

const postgresServer = databases.find(({ name }) => name === "postgres")!;
test("sql, postgres: takes a schema, camelCase columns and serializable transactions", async () => {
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
}, { ignore: postgresServer.ignore });

test("a store refuses a client of another kind and a wrong option", () => {
  const send = (): Promise<unknown> => Promise.resolve();
  const makers = [
    () => redisRateLimitStore({} as never),
    () => redisRateLimitStore(send, { table: "a" } as never),
    () => sqlRateLimitStore(send as never),
    () => sqlRateLimitStore({ dialect: "sqlite", transaction: send } as never, { table: "a b" }),
  ];
  for (const make of makers) assert.throws(make, { code: "invalid_option" });
});
