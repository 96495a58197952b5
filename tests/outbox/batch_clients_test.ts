/**
 * The outbox over the makers' own clients of D1, Neon and libSQL.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createClient } from "@libsql/client/http";
import { neon, neonConfig } from "@neondatabase/serverless";
import { BabelQueue, memory } from "../../mod.ts";
import { Outbox, pgRunner, postgresRunner, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { openSqlite, tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../fixtures/workerd_program.ts";
import { checkBatches, type Commit } from "./batch_scenario.ts";
import { URN } from "./fixture.ts";
import { libsqlGateway, neonGateway } from "./gateways.ts";

const ignore = await absentSql("postgres");
const server = brokerOfFile(ignore, () => startSql("postgres"));

function neonTest(name: string, body: (url: string) => Promise<void>): void {
  test(name, async () => {
    const gateway = await neonGateway(server().url);
    neonConfig.fetchEndpoint = gateway.url;
    await body(server().url).finally(gateway.close);
  }, { ignore });
}

neonTest("an outbox works in the batches of Neon, whatever form its rows have", async (url) => {
  for (const arrayMode of [false, true]) {
    const db = neon(url, { arrayMode });
    const commit: Commit = (batch) =>
      db.transaction(batch.map(({ sql, params }) => db.query(sql, params)));
    await checkBatches(db, postgresStore(db, { table: tableName() }), commit);
  }
});

neonTest("each other write through Neon adds its row or is refused", async (url) => {
  const db = neon(url, { fullResults: true });
  const store = postgresStore(db, { table: tableName() });
  const bq = new BabelQueue(memory());
  const outbox = new Outbox(bq, store);
  await store.migrate();
  for (const wrapped of [{ ...db }, postgresRunner(db as never)]) {
    await assert.rejects(outbox.publish(wrapped, URN, {}), {
      code: "invalid_option",
      message: /outbox\.statement/,
    });
  }
  const { strings, params } = await outbox.statement(URN, {});
  assert.equal((await store.backlog()).pending, 0);
  await db(strings, ...params);
  await outbox.publish(pgRunner(db), URN, {});
  assert.equal((await store.backlog()).pending, 2);
  await bq.close();
});

test("an outbox works in the batches of libSQL, whatever type its integers have", async () => {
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

test("an outbox works in the batches of D1 and of its sessions, on workerd", async () => {
  const edge = await startWorkerd("tests/outbox/programs/d1.ts", {}, true);
  const answer = fetch(edge.url, { method: "POST" }).then((response) => response.text());
  assert.equal(await answer.finally(edge.stop), "checked", edge.log());
}, { ignore: absentWorkerd() });

test("a synchronous database and a runner still write when they have a method 'batch'", async () => {
  const { client, executor, close } = await openSqlite(":memory:");
  for (const given of [client, executor]) {
    Object.assign(given as object, { batch: assert.fail, executeMultiple: assert.fail });
    const store = sqliteStore(given, { table: tableName() });
    await store.migrate();
    await store.save("{}", "orders", {}, given);
    assert.equal((await store.backlog()).pending, 1);
  }
  await close();
});

test("a test double of 'postgres' need not return a row", async () => {
  for (const result of [[], {}, { count: 1 }]) {
    const statements: string[] = [];
    const unsafe = (sql: string): unknown => {
      statements.push(sql);
      return result;
    };
    await postgresStore().save("{}", "orders", {}, { unsafe });
    assert.match(statements.join(), /INSERT INTO babelqueue_outbox/);
  }
});
