/**
 * Tests connection pools after a database failover (`internal/sql/failover.ts`).
 *
 * The tests simulate a failover as a client sees it: open connections become read-only, and new
 * connections can write. To recover, the executor _renews_ the pool by closing its connections.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { mysqlStore, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import { postgresExecutor, type SqlExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import postgres3 from "postgres-3";
import { renewAndShouldClose } from "../../../internal/sql/failover.ts";
import { isReadOnly } from "../../../internal/util/sql_errors.ts";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { CLIENT_OPENERS, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const noPostgres = await absentSql("postgres");
const noMariadb = await absentSql("mariadb");
const postgres = brokerOfFile(noPostgres, () => startSql("postgres"));
const mariadb = brokerOfFile(noMariadb, () => startSql("mariadb"));

/** The default pool size of every client here. */
const POOL_SIZE = 10;

async function runOnEachConnection(db: SqlExecutor, sql: string): Promise<void> {
  const allTaken = Promise.withResolvers<void>();
  let taken = 0;
  await Promise.all(Array.from({ length: POOL_SIZE }, () =>
    db.transaction(async (tx) => {
      taken++;
      if (taken === POOL_SIZE) allTaken.resolve();
      await allTaken.promise;
      await tx.execute(sql);
    })));
}

function failOver(db: SqlExecutor): Promise<void> {
  const scope = db.dialect === "mysql" ? "SESSION" : "SESSION CHARACTERISTICS AS";
  return runOnEachConnection(db, `SET ${scope} TRANSACTION READ ONLY`);
}

for (const name of ["pg", "postgres", "mysql2"] as const) {
  const isMysql = name === "mysql2";
  for (const writer of ["transaction", "relay"]) {
    test(`${name}: one read-only error in a ${writer} renews the whole pool`, async () => {
      const { executor, client, close } = CLIENT_OPENERS[name](
        (isMysql ? mariadb : postgres)().url,
      );
      const table = tableName();
      const store = (isMysql ? mysqlStore : postgresStore)(client, { table });
      const write = `DELETE FROM ${table} WHERE id = 1`;
      try {
        await store.migrate();
        await failOver(executor);
        const refused = writer === "relay"
          ? store.published(["1"])
          : executor.transaction((tx) => tx.execute(write));
        await assert.rejects(refused, isReadOnly);

        // This rejects if any connection is still read-only.
        await runOnEachConnection(executor, write);
      } finally {
        await close();
      }
    }, { ignore: isMysql ? noMariadb : noPostgres, lingers: true });
  }
}

test(
  "renewing a postgres 4 pool does not fail the queries and the transaction in progress",
  async () => {
    const { executor, close } = CLIENT_OPENERS.postgres(postgres().url);
    try {
      await failOver(executor);
      const numbers = Array.from({ length: 300 }, (_, n) => n);
      await executor.transaction(async (tx) => {
        const refused = assert.rejects(
          executor.execute(`CREATE TABLE ${tableName()} ()`),
          isReadOnly,
        );
        const reads = numbers.map((n) =>
          executor.query("SELECT ?::int AS n, pg_sleep(0.002)", [n])
        );
        await refused;
        assert.deepEqual((await Promise.all(reads)).map(([row]) => row?.["n"]), numbers);
        assert.equal((await tx.query("SELECT 1")).length, 1);
      });
    } finally {
      await close();
    }
  },
  { ignore: noPostgres, lingers: true },
);

test(
  "with postgres 3, the executor and the companion each warn once of a failover, and advise a restart",
  async () => {
    const sql = postgres3(postgres().url, { max_lifetime: null });
    const executor = postgresExecutor(sql);
    const { warn } = console;
    const warnings: string[] = [];
    const bq = new BabelQueue(memory(), {
      companion: sqlCompanion(executor, { table: tableName() }),
      onEvent: (event) => {
        if (event.type === "warning") warnings.push(event.message);
      },
    });
    const storeTimer = () => bq.publish(URN, {}, { delayMs: 86_400_000, cancelable: true });
    console.warn = (text) => warnings.push(text);
    try {
      await storeTimer();
      await failOver(executor);
      await assert.rejects(storeTimer(), /read-only/);
      await assert.rejects(storeTimer(), /read-only/);
      const failoverWarnings = warnings.filter((text) => /failover.*restart/.test(text));
      assert.equal(failoverWarnings.length, 2, `the warnings were ${JSON.stringify(warnings)}`);
      const sources = failoverWarnings.map((text) =>
        text.includes("until the companion responds") ? "companion" : "executor"
      );
      assert.deepEqual(sources.sort(), ["companion", "executor"]);
    } finally {
      console.warn = warn;
      await bq.close();
      await sql.end();
    }
  },
  { ignore: noPostgres, lingers: true },
);

test("while a server stays read-only, a pool is renewed at most once a second", () => {
  const pool = {};
  const startMs = performance.now();
  let renewals = 0;
  const renew = (): number => {
    renewals++;
    return POOL_SIZE; // The number of busy connections, which the renewal leaves open.
  };
  const serializationFailure = "40001";
  const readOnlyTransaction = "25006";
  assert.equal(renewAndShouldClose(pool, { code: serializationFailure }, renew), false);

  const closedCount = Array.from(
    { length: 100 },
    () => renewAndShouldClose(pool, { code: readOnlyTransaction }, renew),
  ).filter(Boolean).length;

  const elapsedMs = performance.now() - startMs;
  assert.ok(renewals <= 1 + elapsedMs / 1_000, `${renewals} renewals in ${elapsedMs} ms`);
  // Each renewal allows its busy connections to be closed later, and no others.
  assert.ok(
    closedCount >= POOL_SIZE && closedCount <= renewals * POOL_SIZE,
    `${closedCount} connections were closed after ${renewals} renewals`,
  );
});

test(
  "a relay tries again within two seconds, however long its server stays read-only",
  async () => {
    const { client, executor, close } = CLIENT_OPENERS.pg(postgres().url);
    const table = tableName();
    await postgresStore(client, { table }).migrate();
    const query: SqlExecutor["query"] = (sql, values) =>
      executor.transaction(async (tx) => {
        await tx.execute("SET TRANSACTION READ ONLY");
        return await tx.query(sql, values);
      });
    const clock = fakeClock();
    const stop = new AbortController();
    const bq = new BabelQueue(memory(), { clock, onEvent() {} });
    const events = bq.events();
    const relay = new OutboxRelay(bq, postgresStore({ ...executor, query }, { table }));
    const running = relay.run({ signal: stop.signal });
    try {
      let refusals = 0;
      for await (const event of events) {
        if (event.type !== "outboxBlocked") continue;
        refusals++;
        assert.ok(isReadOnly(event.error), `refusal ${refusals} is ${event.error}`);
        assert.ok(event.backOffMs <= 2_000, `backoff ${refusals} is ${event.backOffMs} ms`);
        if (refusals === 8) break;
        await clock.advance(2_000);
      }
    } finally {
      stop.abort();
      await running;
      await bq.close();
      await close();
    }
  },
  { ignore: noPostgres, lingers: true },
);

test("a rate limit's backoff doubles up to two seconds while its server is read-only", async () => {
  const { executor, close } = CLIENT_OPENERS.pg(postgres().url);
  try {
    const table = tableName();
    await sqlRateLimitStore(executor, { table }).migrate();
    const execute: SqlExecutor["execute"] = (sql, values) =>
      executor.transaction(async (tx) => {
        await tx.execute("SET TRANSACTION READ ONLY");
        return await tx.execute(sql, values);
      });
    const store = sqlRateLimitStore({ ...executor, execute }, { table });
    const rateLimit = { max: 9, perMs: 1_000, store };
    await withClient({ rateLimit, random: () => 0 }, async ({ bq, clock, seen }) => {
      bq.handle(URN, () => {});
      await bq.publish(URN, {});
      void bq.run();
      for (const [n, waitMs] of [100, 200, 400, 800, 1_600, 2_000, 2_000].entries()) {
        await eventually(() => seen.of("rateLimitStoreFailed").length > n);
        assert.equal(seen.of("rateLimitStoreFailed")[n]!.backOffMs, waitMs);
        await clock.advance(waitMs + 1);
      }
    });
  } finally {
    await close();
  }
}, { ignore: noPostgres, lingers: true });
