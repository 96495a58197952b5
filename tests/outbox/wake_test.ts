/**
 * Tests when a write wakes the relay of the same store (`outbox/waker.ts`), without notifications.
 *
 * The relay runs on a fake clock, so it polls only when it is woken or the test advances the clock.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import { Outbox, OutboxRelay, type SqlOutboxStore } from "@bq/core/outbox";
import { pgExecutor, type SqlDialect, type SqliteDatabase } from "@bq/core/sql";
import { nextEventLoopTurn } from "../../core/clock.ts";
import { sqliteRunner } from "../../internal/sql/sqlite.ts";
import { URN, withClient } from "../fixtures/client.ts";
import { clientsOfFile, openSqlite, tableName } from "../fixtures/databases.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

/** Shorter than the sleeps behind the timeouts of the store and the broker, to tell them apart. */
const POLL_INTERVAL_MS = 400;

interface IdleRelay {
  readonly outbox: Outbox;
  /** The relay's sleeps since its first one. Publishing a batch also adds one, for a timeout. */
  readonly sleepsMs: readonly number[];
  /** Waits until the relay is in a sleep of this length. */
  untilAsleep(ms: number): Promise<void>;
  /** Waits for each of these sleeps in turn, and advances the clock to its end. */
  finishSleeps(lengthsMs: readonly number[]): Promise<void>;
  countPublished(): Promise<number>;
}

/** Runs `body` once a relay on a new table has polled and fallen asleep. */
function withIdleRelay(
  dialect: SqlDialect,
  client: unknown,
  body: (relay: IdleRelay) => Promise<void>,
): Promise<void> {
  return withClient({}, async ({ bq, clock }) => {
    const options = { table: tableName(), notify: false };
    const store: SqlOutboxStore = STORE_FACTORIES[dialect](client, options);
    await store.migrate();
    const sleepsMs: number[] = [];
    const pendingSleeps: Set<{ ms: number; signal: AbortSignal | undefined }> = new Set();
    const sleep = clock.sleep.bind(clock);
    clock.sleep = (ms, signal) => {
      if (ms > POLL_INTERVAL_MS) return sleep(ms, signal);
      const pending = { ms, signal };
      sleepsMs.push(ms);
      pendingSleeps.add(pending);
      return sleep(ms, signal).finally(() => pendingSleeps.delete(pending));
    };
    const untilAsleep = (expectedMs: number): Promise<void> =>
      eventually(() => {
        const pendingMs = [...pendingSleeps].filter(({ signal }) => !signal?.aborted)
          .map(({ ms }) => ms);
        assert.ok(pendingMs.includes(expectedMs), `the pending sleeps are [${pendingMs}]`);
      });
    const relayOptions = { pollIntervalMs: POLL_INTERVAL_MS, backlogIntervalMs: 0 };
    const stop = new AbortController();
    const running = new OutboxRelay(bq, store, relayOptions).run({ signal: stop.signal });
    try {
      await untilAsleep(POLL_INTERVAL_MS);
      assert.deepEqual(sleepsMs.splice(0), [POLL_INTERVAL_MS]);
      await body({
        outbox: new Outbox(bq, store),
        sleepsMs,
        untilAsleep,
        async finishSleeps(lengthsMs) {
          for (const ms of lengthsMs) {
            await untilAsleep(ms);
            await clock.advance(ms);
          }
        },
        countPublished: async () => (await bq.size()).ready ?? 0,
      });
    } finally {
      stop.abort();
      await running;
    }
  });
}

const clients = await clientsOfFile();

for (const { name, ignore, open } of clients) {
  for (const given of ["client", "executor"] as const) {
    test(
      `a store on the ${given} of ${name} has its row published within 10 ms of the commit`,
      async () => {
        const database = await open();
        await withIdleRelay(database.executor.dialect, database[given], async (relay) => {
          await database.executor.transaction((tx) => relay.outbox.publish(tx, URN, {}));
          // The immediate poll may run before the commit, and the next one finds the row.
          await relay.finishSleeps([10]);
          await eventually(async () => assert.equal(await relay.countPublished(), 1));
        }).finally(database.close);
      },
      { ignore },
    );
  }
}

test("after a rollback, the relay publishes nothing and its sleeps double up to pollIntervalMs", async () => {
  const { client, executor, close } = await openSqlite(":memory:");
  await withIdleRelay("sqlite", client, async (relay) => {
    await assert.rejects(
      executor.transaction(async (tx) => {
        await relay.outbox.publish(tx, URN, {});
        await nextEventLoopTurn();
        throw new Error("out of stock");
      }),
      /out of stock/,
    );
    // The relay waits 250 ms for the commit, and starts to double with the sleep after that.
    const expectedMs = [...Array(250 / 10).fill(10), 10, 20, 40, 80, 160, 320, 400, 400];
    await relay.finishSleeps(expectedMs.slice(0, -1));
    await relay.untilAsleep(POLL_INTERVAL_MS);
    assert.deepEqual(relay.sleepsMs, expectedMs);
    assert.equal(await relay.countPublished(), 0);
  }).finally(close);
});

const postgresServer = clients.find(({ name }) => name === "postgres")!;
const mysqlServer = clients.find(({ name }) => name === "mysql2")!;

test(
  "the relay polls every 10 ms until its row is committed, although it claims another row",
  async () => {
    const { client, executor, close } = await postgresServer.open();
    await withIdleRelay("postgres", client, async (relay) => {
      await executor.transaction(async (slowTx) => {
        await relay.outbox.publish(slowTx, URN, {});
        await executor.transaction((tx) => relay.outbox.publish(tx, URN, {}));
        await relay.finishSleeps(Array(10).fill(10));
        await relay.untilAsleep(10);
        assert.equal(await relay.countPublished(), 1);
      });
      await relay.finishSleeps([10]);
      await eventually(async () => assert.equal(await relay.countPublished(), 2));

      // No row is awaited any more, so the sleeps double.
      await relay.finishSleeps([10]);
      await eventually(() => assert.equal(relay.sleepsMs.at(-1), 20));
    }).finally(close);
  },
  { ignore: postgresServer.ignore },
);

test("a transaction that writes 50 rows within 10 ms causes one poll", async () => {
  const { client, executor, close } = await postgresServer.open();
  await withIdleRelay("postgres", client, (relay) =>
    executor.transaction(async (tx) => {
      for (let count = 0; count < 50; count++) await relay.outbox.publish(tx, URN, {});
      await relay.untilAsleep(10);
      assert.deepEqual(relay.sleepsMs, [10]);
    })).finally(close);
}, { ignore: postgresServer.ignore });

/** One connection that both the relay and a transaction use. */
interface SharedConnection {
  readonly storeClient: unknown;
  readonly transaction: unknown;
  run(sql: string): PromiseLike<unknown>;
  close(): Promise<void>;
}

interface SharingCase {
  readonly what: string;
  readonly dialect: SqlDialect;
  open(): SharedConnection | Promise<SharedConnection>;
}

const SHARING_CASES: readonly SharingCase[] = [
  {
    what: "SQLite database",
    dialect: "sqlite",
    async open() {
      const { client, close } = await openSqlite(":memory:");
      const run = sqliteRunner(client as SqliteDatabase).execute;
      return { storeClient: client, transaction: client, run, close };
    },
  },
  {
    what: "pg client",
    dialect: "postgres",
    async open() {
      const client = new pg.Client(postgresServer.url!());
      await client.connect();
      const run = (sql: string) => client.query(sql);
      return { storeClient: client, transaction: client, run, close: () => client.end() };
    },
  },
  {
    what: "executor on a pg pool of one",
    dialect: "postgres",
    open() {
      const pool: pg.Pool = new pg.Pool({ connectionString: postgresServer.url!(), max: 1 });
      const run = (sql: string) => pool.query(sql);
      return { storeClient: pgExecutor(pool), transaction: pool, run, close: () => pool.end() };
    },
  },
  {
    what: "postgres pool of one",
    dialect: "postgres",
    open() {
      const pool = postgres(postgresServer.url!(), { max: 1, onnotice: () => {} });
      const run = (sql: string) => pool.unsafe(sql);
      return { storeClient: pool, transaction: pool, run, close: () => pool.end() };
    },
  },
  {
    what: "mysql2 connection",
    dialect: "mysql",
    async open() {
      const client = await mysql.createConnection(mysqlServer.url!());
      const run = (sql: string) => client.query(sql);
      return { storeClient: client, transaction: client, run, close: () => client.end() };
    },
  },
];

for (const { what, dialect, open } of SHARING_CASES) {
  const ignore = { sqlite: false, postgres: postgresServer.ignore, mysql: mysqlServer.ignore };
  test(
    `a write after a bare BEGIN on the relay's own ${what} does not wake the relay`,
    async () => {
      const { storeClient, transaction, run, close } = await open();
      await withIdleRelay(dialect, storeClient, async (relay) => {
        await run("BEGIN");
        await relay.outbox.publish(transaction, URN, {});
        await nextEventLoopTurn();
        await relay.untilAsleep(POLL_INTERVAL_MS);
        await run("ROLLBACK");
        assert.deepEqual(relay.sleepsMs, []);
        assert.equal(await relay.countPublished(), 0);
      }).finally(close);
    },
    { ignore: ignore[dialect] },
  );
}
