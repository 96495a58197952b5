/**
 * Tests how the SQL stores handle conflicts on real servers (`internal/sql/conflicts.ts`).
 *
 * A _conflict_ is a serialization failure or a deadlock. The database is healthy, so a store should
 * retry instead of reporting an outage. Inside the caller's transaction it must rethrow the
 * conflict, because only the caller can retry the whole transaction.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { idempotent, sqlStore, withTransaction } from "@bq/core/idempotency";
import { mysqlStore, Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import { drizzleRunner, type SqlExecutor } from "@bq/core/sql";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { autocommit, CLIENT_OPENERS, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const MESSAGES = 100;

const noPostgres = await absentSql("postgres", { own: true });
const postgres = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));
const noMysql = await absentSql("mysql", { own: true });
const mysql = brokerOfFile(noMysql, () => startSql("mysql", { own: true }));

interface Setup {
  readonly db: SqlExecutor;
  readonly client: unknown;
  readonly table: string;
  /** Creates a client that is closed after the test. A warning or error event fails the test. */
  createClient(options?: ConstructorParameters<typeof BabelQueue>[1]): BabelQueue;
}

async function withDatabase(
  { executor: db, client, close }: ReturnType<typeof CLIENT_OPENERS.pg>,
  body: (setup: Setup) => Promise<void>,
): Promise<void> {
  const warnings: BabelQueueEvent[] = [];
  const clients: BabelQueue[] = [];
  const onEvent = (event: BabelQueueEvent): void => {
    if (event.level === "warn" || event.level === "error") warnings.push(event);
  };
  const createClient: Setup["createClient"] = (options) => {
    clients.push(new BabelQueue(memory(), { deadLetter: true, onEvent, ...options }));
    return clients.at(-1)!;
  };
  try {
    await body({ db, client, table: tableName(), createClient });
    assert.deepEqual(warnings, []);
  } finally {
    await Promise.all(clients.map((bq) => bq.close()));
    await close();
  }
}

async function countRows(db: SqlExecutor, from: string): Promise<number> {
  return Number((await db.query(`SELECT count(*) AS n FROM ${from}`))[0]!["n"]);
}

for (const level of ["repeatable read", "serializable"]) {
  const testAtLevel = (behaviour: string, body: (setup: Setup) => Promise<void>): void =>
    test(`on PostgreSQL with the default ${level}, ${behaviour}`, async () => {
      const admin = CLIENT_OPENERS.pg(postgres().url);
      await admin.executor.execute(
        `ALTER DATABASE postgres SET default_transaction_isolation = '${level}'`,
      ).finally(admin.close);
      await withDatabase(CLIENT_OPENERS.pg(postgres().url), body);
    }, { ignore: noPostgres });

  /** Runs `change` in a transaction, and commits it once `operation` is waiting for its locks. */
  const runIntoConflict = async (
    db: SqlExecutor,
    change: string,
    operation: () => Promise<unknown>,
  ) => {
    let running: Promise<unknown> | undefined;
    await db.transaction(async (tx) => {
      await tx.execute(change);
      running = operation();
      await eventually(async () => await countRows(db, "pg_locks WHERE NOT granted") > 0);
    });
    await running;
  };

  testAtLevel(
    "three relays publish every row once",
    async ({ db, client, table, createClient }) => {
      const bq = createClient();
      const store = postgresStore(client, { table });
      await store.migrate();
      await db.transaction(async (tx) => {
        const outbox = new Outbox(bq, store);
        for (let n = 0; n < 3 * MESSAGES; n++) {
          await outbox.publish(tx, URN, {}, { key: `${n % 20}` });
        }
      });
      const stop = new AbortController();
      const relays = [1, 2, 3].map(() =>
        new OutboxRelay(bq, postgresStore(db, { table }), { batchSize: 5, pollIntervalMs: 5 })
          .run({ signal: stop.signal })
      );
      await eventually(async () => (await store.backlog()).pending === 0).finally(() =>
        stop.abort()
      );
      await Promise.all(relays);
      assert.equal((await bq.size()).ready, 3 * MESSAGES);
      const messages = await Array.fromAsync(bq.peek("default", { max: 3 * MESSAGES }));
      const distinctIds = new Set(messages.map((message) => JSON.parse(bodyText(message)).meta.id));
      assert.equal(distinctIds.size, 3 * MESSAGES);
    },
  );

  testAtLevel(
    "a store over Drizzle marks a row as published despite a concurrent update",
    async (setup) => {
      const { db, client, table } = setup;
      const store = postgresStore(drizzleRunner(drizzle({ client: client as never }), sql), {
        table,
      });
      await store.migrate();
      const id = await store.save("{}", "orders", {}, autocommit(db));
      await runIntoConflict(db, `UPDATE ${table} SET attempts = 1`, () => store.published([id]));
      assert.equal(await countRows(db, table), 0);
    },
  );

  testAtLevel(
    "forget() deletes an idempotency record despite a concurrent update",
    async ({ db, table }) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      await store.remember("a");
      await runIntoConflict(
        db,
        `UPDATE ${table} SET created_at = now()`,
        async () => await store.forget("a"),
      );
      assert.equal(await store.seen("a"), false);
    },
  );

  testAtLevel(
    "withTransaction() reruns a handler after a conflict, without using an attempt",
    async (setup) => {
      const { db, table, createClient } = setup;
      const store = sqlStore(db, { table });
      await store.migrate();
      await db.execute(`CREATE TABLE ${table}_stock AS SELECT 0 AS n`);
      const increment = `UPDATE ${table}_stock SET n = n + 1`;
      const bq = createClient();
      const attempts: number[] = [];
      bq.handle(
        URN,
        withTransaction(store, (_, ctx, tx) => {
          attempts.push(ctx.attempt);
          return tx.execute(increment);
        }),
      );
      await bq.publish(URN, {});
      await runIntoConflict(db, increment, () => bq.consume({ waitMs: 0 }));

      // The competing transaction and the handler's second run have each added 1.
      assert.deepEqual({ attempts, stock: await db.query(`TABLE ${table}_stock`) }, {
        attempts: [1, 1],
        stock: [{ n: 2 }],
      });
    },
  );

  testAtLevel(
    "withTransaction() gives a rerun the original data, even if the handler changed it",
    async ({ db, table, createClient }) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      const sent = '{"order":{"total":10,"items":[1,2]},"__proto__":{"a":1}}';
      const bq = createClient();
      const runs: { data: string; contextData: string }[] = [];
      type Data = { order: { total?: number; items: number[] }; added?: boolean };
      bq.handle(
        URN,
        withTransaction(store, async (data, ctx, tx) => {
          runs.push({ data: JSON.stringify(data), contextData: JSON.stringify(ctx.data) });
          // Every run modifies the data, and the first two runs fail with a conflict.
          const { order } = Object.assign(data, { added: true }) as unknown as Data;
          if (runs.length === 1) order.items.shift();
          else order.items.push(3);
          delete order.total;
          if (runs.length < 3) await tx.execute("DO 'BEGIN RAISE serialization_failure; END'");
        }),
      );
      await bq.publish(URN, JSON.parse(sent));
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(runs, Array(3).fill({ data: sent, contextData: sent }));
    },
  );

  testAtLevel("a store in the caller's transaction rethrows a conflict", async ({ db, table }) => {
    const store = postgresStore(db, { table });
    await store.migrate();
    const id = await store.save("{}", "orders", {}, autocommit(db));
    await db.execute(`UPDATE ${table} SET status = 'parked'`);
    const discarding = db.transaction(async (tx) => {
      // The first query takes the snapshot, and another connection then changes the row.
      await tx.query("SELECT 1");
      await db.execute(`UPDATE ${table} SET attempts = 1`);
      await postgresStore(tx, { table }).discard([id]);
    });
    // 40001 is the SQLSTATE of a serialization failure.
    await assert.rejects(discarding, { code: "40001" });
  });

  testAtLevel(
    "withTransaction() does not rerun a handler whose claim was taken over",
    async (setup) => {
      const { db, table, createClient } = setup;
      const store = sqlStore(db, { table });
      await store.migrate();
      const bq = createClient({ onEvent() {} });
      let runs = 0;
      bq.handle(
        URN,
        withTransaction(store, async (_, __, tx) => {
          runs++;
          await tx.query("SELECT 1");
          await db.execute(`UPDATE ${table} SET claimed_by = 'another'`);
        }),
      );
      await bq.publish(URN, {});
      const { handled } = await bq.consume({ waitMs: 0 });
      assert.deepEqual({ runs, handled }, { runs: 1, handled: 0 });
    },
  );

  testAtLevel(
    "ten concurrent handlers use timers, idempotency and a rate limit without a warning",
    async ({ db, table, createClient }) => {
      const store = sqlStore(db, { table });
      const limits = sqlRateLimitStore(db, { table: `${table}_limits` });
      await store.migrate();
      await limits.migrate();
      const bq = createClient({ companion: sqlCompanion(db, { table }) });
      let handled = 0;
      bq.use(idempotent(store));
      bq.handle(URN, () => void handled++);
      await Promise.all(
        Array.from(
          { length: MESSAGES },
          () => bq.publish(URN, {}, { delayMs: 1, cancelable: true }),
        ),
      );
      const running = bq.run({
        concurrency: 10,
        rateLimit: { max: 10_000, perMs: 1_000, store: limits },
      });
      await eventually(() => handled === MESSAGES).finally(() => bq.close());
      await running;
      assert.equal(await countRows(db, `${table} WHERE claimed_by LIKE 'done:%'`), MESSAGES);
    },
  );
}

test(
  "on MySQL, published() deletes its outbox rows even after it loses a deadlock",
  () =>
    withDatabase(CLIENT_OPENERS.mysql2(mysql().url), async ({ db, client, table }) => {
      const store = mysqlStore(client, { table });
      await store.migrate();
      const ids: string[] = [];
      await db.transaction(async (tx) => {
        for (let n = 0; n < 20; n++) ids.push(await store.save("{}", "orders", {}, tx));
      });
      const lockWaitsSql = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
      let marking: Promise<void> | undefined;
      await db.transaction(async (tx) => {
        // In a deadlock, the server rolls back the side that has changed fewer rows: the store.
        for (const id of ids.slice(1)) {
          await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${id}`);
        }
        // The store locks the first row and waits for the second. Updating the first row then
        // completes the deadlock.
        marking = store.published(ids.slice(0, 2));
        await eventually(async () => Number((await db.query(lockWaitsSql))[0]!["Value"]) > 0);
        await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${ids[0]}`);
      });
      await marking;
      assert.equal(await countRows(db, table), 20 - 2);
      await db.execute(`DROP TABLE ${table}`);
    }),
  { ignore: noMysql },
);

test(
  "on MySQL, discard() rejects and deletes nothing if the caller's transaction loses a deadlock",
  () =>
    withDatabase(CLIENT_OPENERS.mysql2(mysql().url), async ({ db, client, table }) => {
      const store = mysqlStore(client, { table });
      await store.migrate();
      const ids: string[] = [];
      await db.transaction(async (tx) => {
        for (let n = 0; n < 20; n++) ids.push(await store.save("{}", "orders", {}, tx));
        await tx.execute(`UPDATE ${table} SET status = 'parked'`);
      });
      const lockWaitsSql = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
      // Cause the same deadlock as in the previous test. It rolls back the caller's transaction, so
      // a retry of the DELETE would be committed on its own.
      let discarding: Promise<unknown> | undefined;
      await db.transaction(async (tx) => {
        for (const id of ids.slice(1)) {
          await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${id}`);
        }
        // Without a signal, `client` is the driver's own connection.
        discarding = db.transaction(({ client }) =>
          mysqlStore(client, { table }).discard(ids.slice(0, 2))
        ).catch(({ code }) => code);
        await eventually(async () => Number((await db.query(lockWaitsSql))[0]!["Value"]) > 0);
        await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${ids[0]}`);
      });
      assert.deepEqual({ outcome: await discarding, rows: await countRows(db, table) }, {
        outcome: "ER_LOCK_DEADLOCK",
        rows: 20,
      });
      await db.execute(`DROP TABLE ${table}`);
    }),
  { ignore: noMysql },
);
