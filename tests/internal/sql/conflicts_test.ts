/**
 * Serialization failures and deadlocks of real servers: no store takes one for an outage.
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
import { CLIENT_OPENERS, tableName } from "../../fixtures/databases.ts";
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
  /** Makes a client, and closes it after the test, which fails if it has warned. */
  open(options?: ConstructorParameters<typeof BabelQueue>[1]): BabelQueue;
}

async function within(
  { executor: db, client, close }: ReturnType<typeof CLIENT_OPENERS.pg>,
  body: (setup: Setup) => Promise<void>,
): Promise<void> {
  const warnings: BabelQueueEvent[] = [];
  const clients: BabelQueue[] = [];
  const onEvent = (event: BabelQueueEvent): void => {
    if (event.level === "warn" || event.level === "error") warnings.push(event);
  };
  const open: Setup["open"] = (options) => {
    clients.push(new BabelQueue(memory(), { deadLetter: true, onEvent, ...options }));
    return clients.at(-1)!;
  };
  try {
    await body({ db, client, table: tableName(), open });
    assert.deepEqual(warnings, []);
  } finally {
    await Promise.all(clients.map((bq) => bq.close()));
    await close();
  }
}

async function countOf(db: SqlExecutor, from: string): Promise<number> {
  return Number((await db.query(`SELECT count(*) AS n FROM ${from}`))[0]!["n"]);
}

for (const level of ["repeatable read", "serializable"]) {
  const on = (behaviour: string, body: (setup: Setup) => Promise<void>): void =>
    test(`on PostgreSQL with the default ${level}, ${behaviour}`, async () => {
      const admin = CLIENT_OPENERS.pg(postgres().url);
      await admin.executor.execute(
        `ALTER DATABASE postgres SET default_transaction_isolation = '${level}'`,
      ).finally(admin.close);
      await within(CLIENT_OPENERS.pg(postgres().url), body);
    }, { ignore: noPostgres });

  /** Lets a statement wait for rows that another transaction changes and then commits. */
  const against = async (db: SqlExecutor, change: string, rival: () => Promise<unknown>) => {
    let running: Promise<unknown> | undefined;
    await db.transaction(async (tx) => {
      await tx.execute(change);
      running = rival();
      await eventually(async () => await countOf(db, "pg_locks WHERE NOT granted") > 0);
    });
    await running;
  };

  on("three relays publish every row once", async ({ db, client, table, open }) => {
    const bq = open();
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
    await eventually(async () => (await store.backlog()).pending === 0).finally(() => stop.abort());
    await Promise.all(relays);
    assert.equal((await bq.size()).ready, 3 * MESSAGES);
  });

  on("a store over Drizzle marks a row that another has changed", async (setup) => {
    const { db, client, table } = setup;
    const store = postgresStore(drizzleRunner(drizzle({ client: client as never }), sql), {
      table,
    });
    await store.migrate();
    const id = await store.save("{}", "orders", {}, db);
    await against(db, `UPDATE ${table} SET attempts = 1`, () => store.published([id]));
    assert.equal(await countOf(db, table), 0);
  });

  on("forget() deletes a mark that another has changed", async ({ db, table }) => {
    const store = sqlStore(db, { table });
    await store.migrate();
    await store.remember("a");
    await against(
      db,
      `UPDATE ${table} SET created_at = now()`,
      async () => await store.forget("a"),
    );
    assert.equal(await store.seen("a"), false);
  });

  on("withTransaction() runs a handler again without using an attempt", async (setup) => {
    const { db, table, open } = setup;
    const store = sqlStore(db, { table });
    await store.migrate();
    await db.execute(`CREATE TABLE ${table}_stock AS SELECT 0 AS n`);
    const add = `UPDATE ${table}_stock SET n = n + 1`;
    const bq = open();
    const attempts: number[] = [];
    bq.handle(
      URN,
      withTransaction(store, (_, ctx, tx) => {
        attempts.push(ctx.attempt);
        return tx.execute(add);
      }),
    );
    await bq.publish(URN, {});
    await against(db, add, () => bq.consume({ waitMs: 0 }));
    assert.deepEqual({ attempts, stock: await db.query(`TABLE ${table}_stock`) }, {
      attempts: [1, 1],
      stock: [{ n: 2 }],
    });
  });

  on("withTransaction() gives each run the data that was sent", async ({ db, table, open }) => {
    const store = sqlStore(db, { table });
    await store.migrate();
    const sent = '{"order":{"total":10,"items":[1,2]},"__proto__":{"a":1}}';
    const bq = open();
    const got: { data: string; ofContext: string }[] = [];
    type Data = { order: { total?: number; items: number[] }; added?: boolean };
    bq.handle(
      URN,
      withTransaction(store, async (data, ctx, tx) => {
        got.push({ data: JSON.stringify(data), ofContext: JSON.stringify(ctx.data) });
        const { order } = Object.assign(data, { added: true }) as unknown as Data;
        if (got.length === 1) order.items.shift();
        else order.items.push(3);
        delete order.total;
        if (got.length < 3) await tx.execute("DO 'BEGIN RAISE serialization_failure; END'");
      }),
    );
    await bq.publish(URN, JSON.parse(sent));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(got, Array(3).fill({ data: sent, ofContext: sent }));
  });

  on("a store in the caller's transaction passes a conflict on", async ({ db, table }) => {
    const store = postgresStore(db, { table });
    await store.migrate();
    const id = await store.save("{}", "orders", {}, db);
    await db.execute(`UPDATE ${table} SET status = 'parked'`);
    const discarding = db.transaction(async (tx) => {
      await tx.query("SELECT 1");
      await db.execute(`UPDATE ${table} SET attempts = 1`);
      await postgresStore(tx, { table }).discard([id]);
    });
    await assert.rejects(discarding, { code: "40001" });
  });

  on("withTransaction() does not run again for a claim that was taken over", async (setup) => {
    const { db, table, open } = setup;
    const store = sqlStore(db, { table });
    await store.migrate();
    const bq = open({ onEvent() {} });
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
  });

  on("timers, claims and a rate limit serve ten handlers at once", async ({ db, table, open }) => {
    const store = sqlStore(db, { table });
    const limits = sqlRateLimitStore(db, { table: `${table}_limits` });
    await store.migrate();
    await limits.migrate();
    const bq = open({ companion: sqlCompanion(db, { table }) });
    let handled = 0;
    bq.use(idempotent(store));
    bq.handle(URN, () => void handled++);
    await Promise.all(
      Array.from({ length: MESSAGES }, () => bq.publish(URN, {}, { delayMs: 1, cancelable: true })),
    );
    const running = bq.run({
      concurrency: 10,
      rateLimit: { max: 10_000, perMs: 1_000, store: limits },
    });
    await eventually(() => handled === MESSAGES).finally(() => bq.close());
    await running;
    assert.equal(await countOf(db, `${table} WHERE claimed_by IS NULL`), MESSAGES);
  });
}

test(
  "on MySQL, an outbox marks its rows although it loses a deadlock",
  () =>
    within(CLIENT_OPENERS.mysql2(mysql().url), async ({ db, client, table }) => {
      const store = mysqlStore(client, { table });
      await store.migrate();
      const ids: string[] = [];
      await db.transaction(async (tx) => {
        for (let n = 0; n < 20; n++) ids.push(await store.save("{}", "orders", {}, tx));
      });
      const waits = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
      let marking: Promise<void> | undefined;
      await db.transaction(async (tx) => {
        // The server ends the transaction that has changed fewer rows.
        for (const id of ids.slice(1)) {
          await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${id}`);
        }
        marking = store.published(ids.slice(0, 2));
        await eventually(async () => Number((await db.query(waits))[0]!["Value"]) > 0);
        await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${ids[0]}`);
      });
      await marking;
      assert.equal(await countOf(db, table), 18);
      await db.execute(`DROP TABLE ${table}`);
    }),
  { ignore: noMysql },
);

test(
  "on MySQL, discard() does not commit alone after a deadlock of the caller's transaction",
  () =>
    within(CLIENT_OPENERS.mysql2(mysql().url), async ({ db, client, table }) => {
      const store = mysqlStore(client, { table });
      await store.migrate();
      const ids: string[] = [];
      await db.transaction(async (tx) => {
        for (let n = 0; n < 20; n++) ids.push(await store.save("{}", "orders", {}, tx));
        await tx.execute(`UPDATE ${table} SET status = 'parked'`);
      });
      const waits = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
      let discarding: Promise<unknown> | undefined;
      await db.transaction(async (tx) => {
        for (const id of ids.slice(1)) {
          await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${id}`);
        }
        // Without a signal, `client` is the driver's own connection.
        discarding = db.transaction(({ client }) =>
          mysqlStore(client, { table }).discard(ids.slice(0, 2))
        ).catch(({ code }) => code);
        await eventually(async () => Number((await db.query(waits))[0]!["Value"]) > 0);
        await tx.execute(`UPDATE ${table} SET attempts = 1 WHERE id = ${ids[0]}`);
      });
      assert.deepEqual({ outcome: await discarding, rows: await countOf(db, table) }, {
        outcome: "ER_LOCK_DEADLOCK",
        rows: 20,
      });
      await db.execute(`DROP TABLE ${table}`);
    }),
  { ignore: noMysql },
);
