/**
 * Pools after a failover. Here the open sessions become read-only and new ones can write, which is all that a client
 * sees of one.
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

const [noPostgres, noMariadb] = [await absentSql("postgres"), await absentSql("mariadb")];
const postgres = brokerOfFile(noPostgres, () => startSql("postgres"));
const mariadb = brokerOfFile(noMariadb, () => startSql("mariadb"));

/** The default of each client. */
const POOL_SIZE = 10;

async function onEachConnection(db: SqlExecutor, sql: string): Promise<void> {
  const allTaken = Promise.withResolvers<void>();
  let taken = 0;
  await Promise.all(Array.from({ length: POOL_SIZE }, () =>
    db.transaction(async (tx) => {
      if (++taken === POOL_SIZE) allTaken.resolve();
      await allTaken.promise;
      await tx.execute(sql);
    })));
}

function failOver(db: SqlExecutor): Promise<void> {
  const scope = db.dialect === "mysql" ? "SESSION" : "SESSION CHARACTERISTICS AS";
  return onEachConnection(db, `SET ${scope} TRANSACTION READ ONLY`);
}

for (const name of ["pg", "postgres", "mysql2"] as const) {
  const isMysql = name === "mysql2";
  for (const writer of ["transaction", "relay"]) {
    test(`${name}: one refused write of a ${writer} renews the whole pool`, async () => {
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
        await onEachConnection(executor, write);
      } finally {
        await close();
      }
    }, { ignore: isMysql ? noMariadb : noPostgres, lingers: true });
  }
}

test("the renewal of postgres 4 fails no query or transaction of the application", async () => {
  const { executor, close } = CLIENT_OPENERS.postgres(postgres().url);
  try {
    await failOver(executor);
    const numbers = Array.from({ length: 300 }, (_, n) => n);
    await executor.transaction(async (tx) => {
      const refused = assert.rejects(
        executor.execute(`CREATE TABLE ${tableName()} ()`),
        isReadOnly,
      );
      const reads = numbers.map((n) => executor.query("SELECT ?::int AS n, pg_sleep(0.002)", [n]));
      await refused;
      assert.deepEqual((await Promise.all(reads)).map(([row]) => row?.["n"]), numbers);
      assert.equal((await tx.query("SELECT 1")).length, 1);
    });
  } finally {
    await close();
  }
}, { ignore: noPostgres, lingers: true });

test(
  "with postgres 3, the executor and the companion each name the cause and the cure once",
  async () => {
    const sql = postgres3(postgres().url, { max_lifetime: null });
    const executor = postgresExecutor(sql);
    const { warn } = console;
    const warnings: string[] = [];
    const bq = new BabelQueue(memory(), {
      companion: sqlCompanion(executor, { table: tableName() }),
      onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
    });
    const remind = () => bq.publish(URN, {}, { delayMs: 86_400_000, cancelable: true });
    console.warn = (text) => warnings.push(text);
    try {
      await remind();
      await failOver(executor);
      await assert.rejects(remind(), /read-only/);
      await assert.rejects(remind(), /read-only/);
      assert.equal(warnings.filter((text) => /failover.*restart/.test(text)).length, 2);
    } finally {
      console.warn = warn;
      await bq.close();
      await sql.end();
    }
  },
  { ignore: noPostgres, lingers: true },
);

test("while a server stays read-only, a pool is renewed once a second", () => {
  const [pool, startMs] = [{}, performance.now()];
  let renewals = 0;
  const renew = (): number => (renewals++, POOL_SIZE);
  assert.equal(renewAndShouldClose(pool, { code: "40001" }, renew), false);
  const drops = Array.from({ length: 100 }).filter(() =>
    renewAndShouldClose(pool, { code: "25006" }, renew)
  );
  assert.ok(renewals <= 1 + (performance.now() - startMs) / 1_000);
  assert.ok(drops.length >= POOL_SIZE && drops.length <= renewals * POOL_SIZE);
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
    const [clock, stop] = [fakeClock(), new AbortController()];
    const bq = new BabelQueue(memory(), { clock, onEvent() {} });
    const events = bq.events();
    const relay = new OutboxRelay(bq, postgresStore({ ...executor, query }, { table }));
    const running = relay.run({ signal: stop.signal });
    try {
      let refusals = 0;
      for await (const event of events) {
        if (event.type !== "outboxBlocked") continue;
        assert.ok(isReadOnly(event.error) && event.backOffMs <= 2_000);
        if (++refusals === 8) break;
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

test("a rate limit backs off to two seconds while its server answers only reads", async () => {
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
