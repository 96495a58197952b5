/**
 * Tests the outbox with the official clients of D1, Neon and libSQL (`outbox/http_clients.ts`).
 *
 * These _batch clients_ commit a list of statements in one call, so the application adds
 * `outbox.statement()` to its batch. `checkBatches` asserts the whole life cycle of a row.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createClient } from "@libsql/client/http";
import { neon, neonConfig } from "@neondatabase/serverless";
import { BabelQueue, memory } from "../../mod.ts";
import { Outbox, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { pgRunner, postgresRunner } from "../../internal/sql/postgres.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { openSqlite, tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../fixtures/workerd_program.ts";
import { checkBatches, type Commit } from "./batch_scenario.ts";
import { URN } from "./fixture.ts";
import { libsqlGateway, neonGateway } from "./gateways.ts";

const ignore = await absentSql("postgres");
const server = brokerOfFile(ignore, () => startSql("postgres"));

/** Registers a test in which Neon's client reaches PostgreSQL through a loopback gateway. */
function neonTest(name: string, body: (url: string) => Promise<void>): void {
  test(name, async () => {
    const gateway = await neonGateway(server().url);
    neonConfig.fetchEndpoint = gateway.url;
    await body(server().url).finally(gateway.close);
  }, { ignore });
}

neonTest(
  "outbox rows commit in Neon batches and are relayed, with or without arrayMode",
  async (url) => {
    for (const arrayMode of [false, true]) {
      const db = neon(url, { arrayMode });
      const commit: Commit = (batch) =>
        db.transaction(batch.map(({ sql, params }) => db.query(sql, params)));
      await checkBatches(db, postgresStore(db, { table: tableName() }), commit);
    }
  },
);

neonTest("a write through Neon outside a batch either adds its row or rejects", async (url) => {
  const db = neon(url, { fullResults: true });
  const store = postgresStore(db, { table: tableName() });
  const bq = new BabelQueue(memory());
  const outbox = new Outbox(bq, store);
  await store.migrate();

  // Neither a copy of the client nor the runner for the `postgres` package can write.
  for (const wrapped of [{ ...db }, postgresRunner(db as never)]) {
    await assert.rejects(outbox.publish(wrapped, URN, {}), {
      code: "invalid_option",
      message: /outbox\.statement/,
    });
  }

  // A statement adds its row only when it runs. The runner for `pg` adds the second row.
  const { strings, params } = await outbox.statement(URN, {});
  assert.equal((await store.backlog()).pending, 0);
  await db(strings, ...params);
  await outbox.publish(pgRunner(db), URN, {});
  assert.equal((await store.backlog()).pending, 2);
  await bq.close();
});

test("outbox rows commit in libSQL batches and are relayed, with every intMode", async () => {
  const { url, close } = await libsqlGateway();
  try {
    for (const intMode of ["number", "bigint", "string"] as const) {
      const db = createClient({ url, intMode });
      const commit: Commit = (batch) =>
        db.batch(batch.map(({ sql, params }) => ({ sql, args: params })), "write");
      await checkBatches(db, sqliteStore(db, { table: tableName() }), commit);
      db.close();
    }
  } finally {
    await close();
  }
});

test(
  "outbox rows commit in batches of a D1 binding or session and are relayed, on workerd",
  async () => {
    const edge = await startWorkerd("tests/outbox/programs/d1.ts", {}, true);
    const answer = fetch(edge.url, { method: "POST" }).then((response) => response.text());
    assert.equal(await answer.finally(edge.stop), "checked", edge.log());
  },
  { ignore: absentWorkerd() },
);

test("a SQLite database or runner with a batch() method is not mistaken for a batch client", async () => {
  const { client, executor, close } = await openSqlite(":memory:");
  for (const [what, given] of Object.entries({ client, executor })) {
    Object.assign(given as object, { batch: assert.fail, executeMultiple: assert.fail });
    const store = sqliteStore(given, { table: tableName() });
    await store.migrate();
    await store.save("{}", "orders", {}, given);
    const { pending } = await store.backlog();
    assert.equal(pending, 1, `the ${what} wrote ${pending} rows`);
  }
  await close();
});

for (const result of [[], {}, { count: 1 }]) {
  test(`save() accepts a mock 'postgres' client that returns ${JSON.stringify(result)}`, async () => {
    const statements: string[] = [];
    const unsafe = (sql: string): unknown => {
      statements.push(sql);
      return result;
    };
    await postgresStore().save("{}", "orders", {}, { unsafe });
    assert.match(statements.join(), /INSERT INTO babelqueue_outbox/);
  });
}
