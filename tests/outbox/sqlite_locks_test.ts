/**
 * The write lock of an SQLite file that the application shares with a relay or a companion.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { sqliteRunner, type SqlRunner } from "@bq/core/sql";
import { SqlCompanionStore } from "../../features/companion/sql/sql_store.ts";
import { root } from "../../tools/shell.ts";
import { type OpenDatabase, openSqlite } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { URN } from "./fixture.ts";

interface Setup {
  /** The application's connection. */
  readonly app: SqlRunner;
  /** The other connection. It does not wait, so a write under the application's lock fails. */
  readonly other: OpenDatabase;
  readonly outbox: Outbox;
  readonly relay: OutboxRelay;
}

function on(behaviour: string, body: (setup: Setup) => Promise<void>): void {
  test(`on one SQLite file ${behaviour}`, async () => {
    mkdirSync(`${root}.out`, { recursive: true });
    const folder = mkdtempSync(`${root}.out/locks-`);
    const own = await openSqlite(`${folder}/shop.db`);
    const other = await openSqlite(`${folder}/shop.db`);
    const bq = new BabelQueue(memory());
    try {
      await own.executor.query("PRAGMA journal_mode = WAL");
      await other.executor.query("PRAGMA busy_timeout = 0");
      const store = sqliteStore(other.client, { keepPublishedMs: 3_600_000 });
      await store.migrate();
      const app = sqliteRunner(own.client as never);
      await body({ app, other, outbox: new Outbox(bq, store), relay: new OutboxRelay(bq, store) });
    } finally {
      await Promise.all([bq.close(), own.close(), other.close()]);
      rmSync(folder, { recursive: true });
    }
  });
}

on("an idle relay takes no write lock, also with rows that it may not claim", async (setup) => {
  const { app, other, outbox, relay } = setup;
  await outbox.publish(app, URN, {});
  assert.equal((await relay.flush()).published, 1);
  await outbox.publish(app, URN, {}, { key: "k" });
  await app.execute("UPDATE babelqueue_outbox SET status = 'parked' WHERE status = 'pending'");
  await outbox.publish(app, URN, {}, { key: "k" });

  await app.execute("BEGIN IMMEDIATE");
  assert.equal((await relay.drain()).attempted, 0);
  const store = sqliteStore(other.client, { keepPublishedMs: 3_600_000 });
  await store.migrate();
  assert.equal(await store.purge(), false);
  assert.equal((await store.backlog()).pending, 1);
  await app.execute("COMMIT");
});

on("a companion without due timers takes no write lock, also at its start", async (setup) => {
  const { app, other } = setup;
  await sqlCompanion(other.executor).migrate();
  await app.execute("BEGIN IMMEDIATE");
  const name = { table: "babelqueue_companion", schema: undefined };
  const store = new SqlCompanionStore(other.executor, name, true);
  const claim = { queues: ["orders"], nowMs: 1, untilMs: 2, max: 10, maxBytes: 1_000 };
  assert.deepEqual(await store.claim(claim, AbortSignal.timeout(10_000)), { timers: [] });
  await app.execute("COMMIT");
});

on("a publish that fails after a plain BEGIN names the cure, which works", async (setup) => {
  const { app, outbox, relay } = setup;
  await outbox.publish(app, URN, {});
  await app.execute("BEGIN");
  await app.query("SELECT count(*) FROM babelqueue_outbox");
  await relay.drain();
  await assert.rejects(outbox.publish(app, URN, {}), /database is locked; .* BEGIN IMMEDIATE$/);
  await app.execute("ROLLBACK");

  await outbox.publish(app, URN, {});
  await app.execute("BEGIN IMMEDIATE");
  await app.query("SELECT count(*) FROM babelqueue_outbox");
  await assert.rejects(relay.drain(), /database is locked$/);
  await outbox.publish(app, URN, {});
  await app.execute("COMMIT");
  assert.equal((await relay.drain()).published, 2);
});
