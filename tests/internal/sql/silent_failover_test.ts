/**
 * Tests that the companion's aborted calls free their connections (`readUntilAborted` and
 * `writeUntilAborted` in `internal/sql/executor.ts`).
 *
 * In a _silent failover_, open connections stop answering without being closed, and new connections
 * work. A proxy in front of one server simulates that.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { postgresExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import postgres3 from "postgres-3";
import {
  readUntilAborted,
  type SqlExecutor,
  writeUntilAborted,
} from "../../../internal/sql/executor.ts";
import { absentSql, brokerOfFile, startProxy, startSql } from "../../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const noPostgres = await absentSql("postgres");
const noMariadb = await absentSql("mariadb");
const postgres = brokerOfFile(noPostgres, () => startSql("postgres"));
const mariadb = brokerOfFile(noMariadb, () => startSql("mariadb"));

/** The pool size of every client here. */
const POOL_SIZE = 10;

const CALLS = {
  // The parameter makes the client prepare the statement first.
  reads: (db: SqlExecutor, signal: AbortSignal) =>
    readUntilAborted(db, (runner) => runner.query("SELECT 1 WHERE 'a' = ?", ["a"]), signal),
  transactions: (db: SqlExecutor, signal: AbortSignal) =>
    writeUntilAborted(db, (tx) => tx.query("SELECT 1"), { signal, idleTimeoutMs: 6_000 }),
};

async function openEveryConnection(db: SqlExecutor): Promise<void> {
  const allTaken = Promise.withResolvers<void>();
  let taken = 0;
  await Promise.all(Array.from({ length: POOL_SIZE }, () =>
    db.transaction(() => {
      if (++taken === POOL_SIZE) allTaken.resolve();
      return allTaken.promise;
    })));
  // `postgres` loads its types in the background, and this waits for that.
  await db.query("SELECT 1");
}

for (
  const { client, server, ignore } of [
    { client: "pg", server: postgres, ignore: noPostgres },
    { client: "postgres", server: postgres, ignore: noPostgres },
    { client: "mysql2", server: mariadb, ignore: noMariadb },
  ] as const
) {
  for (const [kind, call] of Object.entries(CALLS)) {
    test(`${client}: aborted ${kind} close every silent connection of a pool`, async () => {
      const { url, port } = server();
      const proxy = await startProxy(port);
      const { executor, close } = CLIENT_OPENERS[client](url.replace(`:${port}`, `:${proxy.port}`));
      try {
        await openEveryConnection(executor);
        proxy.forget();
        const calls = await Promise.allSettled(
          Array.from({ length: POOL_SIZE }, () => call(executor, AbortSignal.timeout(500))),
        );
        assert.deepEqual(calls.map(({ status }) => status), Array(POOL_SIZE).fill("rejected"));

        await openEveryConnection(executor);
        assert.equal((await call(executor, new AbortController().signal)).length, 1);
      } finally {
        await close();
        await proxy.close();
      }
    }, { ignore });
  }
}

test(
  "postgres 3: readiness fails after a minute in which silent connections block every call",
  async () => {
    const { url, port } = postgres();
    const proxy = await startProxy(port);
    const sql = postgres3(url.replace(`:${port}`, `:${proxy.port}`), { max: 1, onnotice() {} });
    const clock = fakeClock();
    const companion = sqlCompanion(postgresExecutor(sql));
    const bq = new BabelQueue(memory(), { clock, companion, onEvent() {} });
    try {
      await bq.connect();
      await bq.cancel("reminder");
      proxy.forget();
      const refused = assert.rejects(bq.cancel("reminder"), /did not respond/);
      await eventually(async () => {
        await clock.advance(1_000);
        return bq.health().companion!.error !== null;
      });
      await refused;
      assert.deepEqual(bq.health().reasons, []);
      await clock.advance(60_000);
      assert.match(bq.health().reasons.join(), /cannot replace silent connections/);
    } finally {
      // End the client first, or it would reconnect for its waiting queries.
      await sql.end({ timeout: 0 });
      await proxy.close();
      await Promise.all([bq.close(), clock.advance(60_000)]);
    }
  },
  { ignore: noPostgres },
);
