/**
 * Tests the PostgreSQL executors (`internal/sql/postgres.ts`) through the SQL idempotency store and
 * `withTransaction()`: lost connections, aborts, isolation levels, column transforms, roles and
 * PgBouncer.
 *
 * The _effects_ are the numbers that a test's transactions have committed to a second table. A
 * separate client reads them.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { recorder } from "@bq/core/testing";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres-3";
import {
  pgExecutor,
  postgresExecutor,
  type SqlExecutor,
  sqlStore,
  type SqlTransaction,
  withTransaction,
} from "../../../features/idempotency/mod.ts";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { absentPgbouncer, startPgbouncer } from "../../fixtures/brokers/pgbouncer.ts";
import { bunSql, IS_BUN } from "../../fixtures/bun_clients.ts";
import { latch, URN } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { CLIENT_OPENERS, type OpenDatabase, tableName } from "../../fixtures/databases.ts";

const ignore = await absentSql("postgres", { own: true });
const database = brokerOfFile(ignore, () => startSql("postgres", { own: true }));

function openWith(createClient: unknown, url: string, options: object = {}): OpenDatabase {
  const sql = (createClient as typeof postgres)(url, {
    onnotice: () => {},
    max_lifetime: null,
    ...options,
  });
  return { executor: postgresExecutor(sql), client: sql, close: () => sql.end({ timeout: 0 }) };
}

const CLIENTS: Record<string, (url: string) => OpenDatabase> = {
  postgres: CLIENT_OPENERS.postgres,
  "postgres 3": (url) => openWith(postgres3, url),
  pg: CLIENT_OPENERS.pg,
  ...IS_BUN ? { "Bun.sql": CLIENT_OPENERS["Bun.sql"] } : {},
};

async function setUp({ executor, close }: OpenDatabase) {
  const admin = CLIENT_OPENERS.pg(database().url);
  const table = tableName();
  const store = sqlStore(executor, { table });
  await store.migrate();
  await executor.execute(`CREATE TABLE ${table}_effects (n int)`);
  const seen = recorder();
  const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: seen });
  /** Runs a query on the separate client, and returns column `n` of each row. */
  const queryAsAdmin = async (sql: string) => (await admin.executor.query(sql)).map(({ n }) => n);
  return {
    bq,
    seen,
    store,
    table,
    queryAsAdmin,
    insertSql: (n: number) => `INSERT INTO ${table}_effects VALUES (${n})`,
    effects: () => queryAsAdmin(`SELECT n FROM ${table}_effects ORDER BY n`),
    /** Makes the server close a transaction's connection, and waits until the client notices. */
    async killConnection(tx: SqlTransaction) {
      const [row] = await tx.query("SELECT pg_backend_pid() AS pid");
      await queryAsAdmin(`SELECT pg_terminate_backend(${row?.["pid"]})`);
      await eventually(() => tx.lost === true);
    },
    async close() {
      await bq.close();
      await Promise.all([close(), admin.close()]);
    },
  };
}

type Setup = Awaited<ReturnType<typeof setUp>>;

function testWithStore(
  name: string,
  open: (url: string) => OpenDatabase,
  body: (setup: Setup) => Promise<void>,
): void {
  test(name, async () => {
    const setup = await setUp(open(database().url));
    await body(setup).finally(() => setup.close());
  }, { ignore, lingers: true });
}

/** Runs a statement on the driver's own transaction (`tx.client`), bypassing the executor. */
async function runOnDriver({ client }: { client: unknown }, sql: string): Promise<void> {
  const { unsafe, query } = client as Record<string, ((sql: string) => unknown) | undefined>;
  await (unsafe ?? query)!.call(client, sql);
}

for (const [name, open] of Object.entries(CLIENTS)) {
  testWithStore(
    `${name}: a transaction that loses its connection rejects later statements, and uses no attempt`,
    open,
    async (setup) => {
      const { bq, store, insertSql, killConnection, effects, seen } = setup;
      const lateOutcomes: string[] = [];
      let runs = 0;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          runs++;
          await tx.execute(insertSql(runs));
          if (runs > 1) return;
          await killConnection(tx);
          // Make the pool reconnect, so that a late statement could reach a new connection.
          await Promise.all(Array.from({ length: 10 }, () => store.seen("other")));
          const results = await Promise.allSettled([
            tx.execute(insertSql(8)),
            runOnDriver(tx, insertSql(9)),
          ]);
          lateOutcomes.push(...results.map(({ status }) => status));
        }),
      );
      await bq.publish(URN, {});
      assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
      assert.deepEqual(lateOutcomes, ["rejected", "rejected"]);
      // Only the second run commits. With `maxAttempts: 1`, it shows that no attempt was used.
      assert.deepEqual(await effects(), [2]);
      assert.equal(seen.of("dependencyFailed").length, 1);
      assert.equal(seen.of("deferred").length, 0);
    },
  );

  testWithStore(
    `${name}: a message that always loses its connection is eventually dead-lettered`,
    open,
    async (setup) => {
      const { bq, store, insertSql, effects, seen } = setup;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          await tx.execute("SELECT pg_terminate_backend(pg_backend_pid())").catch(() => {});
          await runOnDriver(tx, insertSql(1));
        }),
      );
      await bq.publish(URN, {});
      assert.equal((await bq.consume({ waitMs: 0 })).deadLettered, 1);
      // Three lost connections per delivery count as outages. The fourth uses the only attempt.
      assert.equal(seen.of("dependencyFailed").length, 3);
      assert.deepEqual(await effects(), []);
    },
  );

  testWithStore(
    `${name}: an abort cancels the running statement on the server, and rolls back`,
    open,
    async (setup) => {
      const { store, insertSql, queryAsAdmin, effects, table } = setup;
      const stop = new AbortController();
      const sleepSql = `SELECT pg_sleep(600) AS ${table}`;
      const countSleeping = async () =>
        (await queryAsAdmin(
          `SELECT 1 FROM pg_stat_activity WHERE query = '${sleepSql}' AND xact_start IS NOT NULL`,
        ))
          .length;
      const running = store.executor.transaction(async (tx) => {
        await tx.execute(insertSql(1));
        await runOnDriver(tx, sleepSql);
      }, { signal: stop.signal });
      await eventually(async () => await countSleeping() === 1);
      stop.abort(new Error("too late"));
      await assert.rejects(running, /too late/);
      await eventually(async () => await countSleeping() === 0);
      assert.deepEqual(await effects(), []);
    },
  );

  testWithStore(
    `${name}: the retry does not wait for a statement that timed out`,
    open,
    async (setup) => {
      const { store, insertSql, effects, table } = setup;
      const bq = new BabelQueue(memory(), {
        maxAttempts: 10,
        onEvent: () => {},
      });
      // With this constraint, the retry's INSERT blocks while the first transaction is open.
      await store.executor.execute(`ALTER TABLE ${table}_effects ADD UNIQUE (n)`);
      let hasSlept = false;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          await tx.execute(insertSql(1));
          if (hasSlept) return;
          hasSlept = true;
          await Promise.all([
            tx.query("SELECT pg_sleep(?)", [600]),
            runOnDriver(tx, "SELECT pg_sleep(600)"),
          ]);
        }),
        { timeoutMs: 500 },
      );
      await bq.publish(URN, {});
      const running = bq.run();
      await eventually(async () => (await effects()).length === 1).finally(() => bq.close());
      await running;
      assert.equal(hasSlept, true);
    },
  );

  for (const level of ["REPEATABLE READ", "SERIALIZABLE"]) {
    testWithStore(
      `${name}: under ${level} a handler that outlasts its lease commits`,
      open,
      async (setup) => {
        const { bq, store, insertSql, queryAsAdmin, effects, table } = setup;
        bq.handle(
          URN,
          withTransaction(store, async (_, __, tx) => {
            await tx.execute(`SET TRANSACTION ISOLATION LEVEL ${level}`);
            await tx.execute(insertSql(1));
            // Lease extensions go to a separate row. Wait until it is a whole lease ahead of the
            // claim.
            const extended =
              `SELECT 1 FROM ${table} HAVING max(expires_at) > min(expires_at) + interval '300 ms'`;
            await eventually(async () => (await queryAsAdmin(extended)).length > 0);
          }, { leaseMs: 300 }),
        );
        const id = await bq.publish(URN, {});
        assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
        assert.deepEqual(await effects(), [1]);
        // The row with the extensions is gone.
        assert.deepEqual(await queryAsAdmin(`SELECT message_id AS n FROM ${table}`), [id]);
      },
    );
  }
}

for (const [name, createClient] of Object.entries({ postgres, "postgres 3": postgres3 })) {
  const openPoolOfOne = (url: string) => openWith(createClient, url, { max: 1 });
  testWithStore(
    `${name}: a savepoint that outlives its transaction does not affect the next transaction`,
    openPoolOfOne,
    async (setup) => {
      const { store, insertSql, killConnection, effects } = setup;
      const executor = store.executor as SqlExecutor<postgres.TransactionSql>;
      for (const [n, interruption] of ["lost", "aborted"].entries()) {
        const firstInterrupted = latch();
        const secondBegun = latch();
        const stop = new AbortController();
        let staleSavepoint: Promise<unknown> | undefined;
        const first = assert.rejects(executor.transaction(async (tx) => {
          staleSavepoint = tx.client.savepoint(async () => {
            if (interruption === "lost") await killConnection(tx);
            else stop.abort();
            firstInterrupted.open();
            await secondBegun.opened;
            throw new Error("late");
          });
          await staleSavepoint;
        }, { signal: stop.signal }));
        await firstInterrupted.opened;

        // The stale savepoint fails between the two writes of the second transaction.
        await executor.transaction(async (tx) => {
          await tx.execute(insertSql(2 * n));
          secondBegun.open();
          await Promise.all([first, assert.rejects(staleSavepoint!)]);
          await tx.client.savepoint((sql) => [sql.unsafe(insertSql(2 * n + 1))]);
        });
      }
      // 0 and 1 follow the lost connection, and 2 and 3 follow the abort.
      assert.deepEqual(await effects(), [0, 1, 2, 3]);
    },
  );
}

for (const name of ["camel", "pascal", "kebab"] as const) {
  const open = (url: string) => openWith(postgres, url, { transform: postgres[name] });
  testWithStore(
    `the store reads its rows through the transform postgres.${name}`,
    open,
    async ({ store }) => {
      await store.migrate();
      await store.remember("done");
      await store.claim("claimed", "a", 60_000);
      assert.deepEqual(await store.claim("done", "b", 1), { kind: "done" });
      const other = await store.claim("claimed", "b", 1);
      assert.ok(
        other.kind === "inProgress" && other.forMs > 0,
        `the second claim is ${JSON.stringify(other)}`,
      );
      await store.remember("over", 1);
      await eventually(async () => await store.purge() === 1);
    },
  );
}

testWithStore(
  "migrate() on an up-to-date table succeeds while the table is locked, and without owning it",
  CLIENT_OPENERS.pg,
  async (setup) => {
    const { store: { executor }, table } = setup;
    await executor.execute(`CREATE ROLE ${table} LOGIN`);
    const app = CLIENT_OPENERS.postgres(database().url.replace("test@", `${table}@`));
    await executor.transaction(async (tx) => {
      await tx.execute(`LOCK TABLE ${table} IN ACCESS EXCLUSIVE MODE`);
      await sqlStore(app.executor, { table }).migrate().finally(app.close);
    });
  },
);

test(
  "pg: an error event on a connection that the pool has just handed out does not throw",
  async () => {
    const pool: pg.Pool = new pg.Pool({ connectionString: database().url, max: 2 });
    // One connection is older than the executor, and one is newer. Both need an error listener.
    const older = await pool.connect();
    const executor = pgExecutor(pool);
    const newer = await pool.connect();
    const waiting = executor.transaction((tx) => tx.query("SELECT 1"));
    older.release();
    try {
      for (const connection of [older, newer]) {
        assert.doesNotThrow(() => connection.emit("error", new Error("terminating connection")));
      }
    } finally {
      newer.release();
      await waiting.finally(() => pool.end());
    }
  },
  { ignore, lingers: true },
);

test("postgresExecutor() refuses a Bun.sql client for SQLite", async () => {
  const sql = bunSql("sqlite://:memory:");
  assert.throws(() => postgresExecutor(sql), {
    code: "invalid_option",
    message: /uses the sqlite adapter/,
  });
  await sql.close();
}, { ignore: !IS_BUN });

test(
  "behind PgBouncer in transaction mode, postgres with 'prepare: false' does not stall",
  async () => {
    const pooler = await startPgbouncer(database());
    try {
      for (const max of [1, 3]) {
        const { executor, close } = openWith(postgres, pooler.url, { prepare: false, max });
        const store = sqlStore(executor, { table: tableName() });
        await store.migrate();
        const done = await Promise.all(Array.from({ length: 60 }, async (_, n) => {
          await store.claim(`m${n}`, "t", 60_000);
          await executor.transaction((tx) => store.complete(tx, `m${n}`, "t", 0));
          return await store.seen(`m${n}`);
        })).finally(close);
        assert.deepEqual(done, Array(60).fill(true));
      }
    } finally {
      await pooler.stop();
    }
  },
  { ignore: ignore || await absentPgbouncer(), lingers: true },
);
