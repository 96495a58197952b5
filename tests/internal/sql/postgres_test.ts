/**
 * The SQL store on PostgreSQL in trouble, and with clients as people configure them: lost connections, isolation
 * levels, transforms, roles and PgBouncer.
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

function openWith(make: unknown, url: string, options: object = {}): OpenDatabase {
  const sql = (make as typeof postgres)(url, {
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
  const column = async (sql: string) => (await admin.executor.query(sql)).map(({ n }) => n);
  return {
    bq,
    seen,
    store,
    table,
    column,
    insert: (n: number) => `INSERT INTO ${table}_effects VALUES (${n})`,
    effects: () => column(`SELECT n FROM ${table}_effects ORDER BY n`),
    /** Ends the connection of a transaction, and waits until the client knows. */
    async cut(tx: SqlTransaction) {
      const [row] = await tx.query("SELECT pg_backend_pid() AS pid");
      await column(`SELECT pg_terminate_backend(${row?.["pid"]})`);
      await eventually(() => tx.lost === true);
    },
    async close() {
      await bq.close();
      await Promise.all([close(), admin.close()]);
    },
  };
}

type Setup = Awaited<ReturnType<typeof setUp>>;

function on(
  name: string,
  open: (url: string) => OpenDatabase,
  body: (setup: Setup) => Promise<void>,
): void {
  test(name, async () => {
    const setup = await setUp(open(database().url));
    await body(setup).finally(() => setup.close());
  }, { ignore, lingers: true });
}

/** Runs a statement on the client's own transaction. */
async function direct({ client }: { client: unknown }, sql: string): Promise<void> {
  const { unsafe, query } = client as Record<string, ((sql: string) => unknown) | undefined>;
  await (unsafe ?? query)!.call(client, sql);
}

for (const [name, open] of Object.entries(CLIENTS)) {
  on(
    `${name}: after a lost connection no statement runs, and no attempt is used`,
    open,
    async (setup) => {
      const { bq, store, insert, cut, effects, seen } = setup;
      const late: string[] = [];
      let runs = 0;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          await tx.execute(insert(++runs));
          if (runs > 1) return;
          await cut(tx);
          // The pool connects again.
          await Promise.all(Array.from({ length: 10 }, () => store.seen("other")));
          const results = await Promise.allSettled([tx.execute(insert(8)), direct(tx, insert(9))]);
          late.push(...results.map(({ status }) => status));
        }),
      );
      await bq.publish(URN, {});
      assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
      assert.deepEqual([late, await effects()], [["rejected", "rejected"], [2]]);
      assert.deepEqual([seen.of("dependencyFailed").length, seen.of("deferred").length], [1, 0]);
    },
  );

  on(
    `${name}: a message that always loses its connection fails in the end`,
    open,
    async (setup) => {
      const { bq, store, insert, effects, seen } = setup;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          await tx.execute("SELECT pg_terminate_backend(pg_backend_pid())").catch(() => {});
          await direct(tx, insert(1));
        }),
      );
      await bq.publish(URN, {});
      assert.equal((await bq.consume({ waitMs: 0 })).deadLettered, 1);
      assert.deepEqual([seen.of("dependencyFailed").length, await effects()], [3, []]);
    },
  );

  on(`${name}: an abort cancels the statement that runs`, open, async (setup) => {
    const { store, insert, column, effects, table } = setup;
    const stop = new AbortController();
    const sleep = `SELECT pg_sleep(600) AS ${table}`;
    const sleeping = async () =>
      (await column(
        `SELECT 1 FROM pg_stat_activity WHERE query = '${sleep}' AND xact_start IS NOT NULL`,
      ))
        .length;
    const running = store.executor.transaction(async (tx) => {
      await tx.execute(insert(1));
      await direct(tx, sleep);
    }, { signal: stop.signal });
    await eventually(async () => await sleeping() === 1);
    stop.abort(new Error("too late"));
    await assert.rejects(running, /too late/);
    await eventually(async () => await sleeping() === 0);
    assert.deepEqual(await effects(), []);
  });

  on(`${name}: the retry does not wait for a statement that timed out`, open, async (setup) => {
    const { store, insert, effects, table } = setup;
    const bq = new BabelQueue(memory(), {
      maxAttempts: 10,
      onEvent: () => {},
    });
    await store.executor.execute(`ALTER TABLE ${table}_effects ADD UNIQUE (n)`);
    let slept = false;
    bq.handle(
      URN,
      withTransaction(store, async (_, __, tx) => {
        await tx.execute(insert(1));
        if (slept) return;
        slept = true;
        await Promise.all([
          tx.query("SELECT pg_sleep(?)", [600]),
          direct(tx, "SELECT pg_sleep(600)"),
        ]);
      }),
      { timeoutMs: 500 },
    );
    await bq.publish(URN, {});
    const running = bq.run();
    await eventually(async () => (await effects()).length === 1).finally(() => bq.close());
    await running;
    assert.equal(slept, true);
  });

  for (const level of ["REPEATABLE READ", "SERIALIZABLE"]) {
    on(`${name}: under ${level} a handler that outlasts its lease commits`, open, async (setup) => {
      const { bq, store, insert, column, effects, table } = setup;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          await tx.execute(`SET TRANSACTION ISOLATION LEVEL ${level}`);
          await tx.execute(insert(1));
          const extended =
            `SELECT 1 FROM ${table} HAVING max(expires_at) > min(expires_at) + interval '300 ms'`;
          await eventually(async () => (await column(extended)).length > 0);
        }, { leaseMs: 300 }),
      );
      const id = await bq.publish(URN, {});
      assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
      assert.deepEqual(await effects(), [1]);
      assert.deepEqual(await column(`SELECT message_id AS n FROM ${table}`), [id]);
    });
  }
}

for (const [name, make] of [["postgres", postgres], ["postgres 3", postgres3]] as const) {
  const single = (url: string) => openWith(make, url, { max: 1 });
  on(
    `${name}: work that ends late does not touch the next transaction of its connection`,
    single,
    async (setup) => {
      const { store, insert, cut, effects } = setup;
      const executor = store.executor as SqlExecutor<postgres.TransactionSql>;
      for (const [n, how] of ["lost", "aborted"].entries()) {
        const [ended, next, stop] = [latch(), latch(), new AbortController()];
        let inner: Promise<unknown> | undefined;
        const first = assert.rejects(executor.transaction(async (tx) => {
          await (inner = tx.client.savepoint(async () => {
            if (how === "lost") await cut(tx);
            else stop.abort();
            ended.open();
            await next.opened;
            throw new Error("late");
          }));
        }, { signal: stop.signal }));
        await ended.opened;
        await executor.transaction(async (tx) => {
          await tx.execute(insert(2 * n));
          next.open();
          await Promise.all([first, assert.rejects(inner!)]);
          await tx.client.savepoint((sql) => [sql.unsafe(insert(2 * n + 1))]);
        });
      }
      assert.deepEqual(await effects(), [0, 1, 2, 3]);
    },
  );
}

for (const name of ["camel", "pascal", "kebab"] as const) {
  const open = (url: string) => openWith(postgres, url, { transform: postgres[name] });
  on(`the store reads its rows through the transform postgres.${name}`, open, async ({ store }) => {
    await store.migrate();
    await store.remember("done");
    await store.claim("claimed", "a", 60_000);
    assert.deepEqual(await store.claim("done", "b", 1), { kind: "done" });
    const other = await store.claim("claimed", "b", 1);
    assert.ok(other.kind === "inProgress" && other.forMs > 0);
    await store.remember("over", 1);
    await eventually(async () => await store.purge() === 1);
  });
}

on(
  "migrate() with nothing to do waits for no lock and needs no ownership",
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
  "pg: an error of a connection that the pool has just lent does not end the process",
  async () => {
    const pool: pg.Pool = new pg.Pool({ connectionString: database().url, max: 2 });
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

test("Bun.sql for another database is refused", async () => {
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
