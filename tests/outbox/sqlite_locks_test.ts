/**
 * Tests how the outbox (`outbox/sql_store.ts`) and the SQL companion (`features/companion/sql/`)
 * share a SQLite file with the application.
 *
 * SQLite has one write lock per file. `BEGIN IMMEDIATE` takes it immediately, and a plain `BEGIN`
 * only at the first write. To show that a call needs no lock, a test makes the call while the
 * application holds the lock.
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
import type { SqlRunner } from "@bq/core/sql";
import { sqliteRunner } from "../../internal/sql/sqlite.ts";
import { SqlCompanionStore } from "../../features/companion/sql/sql_store.ts";
import { root } from "../../tools/shell.ts";
import { type OpenDatabase, openSqlite } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { URN } from "./fixture.ts";

interface Setup {
  /** The application's connection. */
  readonly app: SqlRunner;
  /** The library's connection. A write on it fails immediately if the application has the lock. */
  readonly library: OpenDatabase;
  readonly outbox: Outbox;
  readonly relay: OutboxRelay;
}

function testOnSharedFile(behaviour: string, body: (setup: Setup) => Promise<void>): void {
  test(`on one SQLite file, ${behaviour}`, async () => {
    mkdirSync(`${root}.out`, { recursive: true });
    const folder = mkdtempSync(`${root}.out/locks-`);
    const application = await openSqlite(`${folder}/shop.db`);
    const library = await openSqlite(`${folder}/shop.db`);
    const bq = new BabelQueue(memory());
    try {
      await application.executor.query("PRAGMA journal_mode = WAL");
      await library.executor.query("PRAGMA busy_timeout = 0");
      const store = sqliteStore(library.client, { keepPublishedMs: 3_600_000 });
      await store.migrate();
      const app = sqliteRunner(application.client as never);
      await body({
        app,
        library,
        outbox: new Outbox(bq, store),
        relay: new OutboxRelay(bq, store),
      });
    } finally {
      await Promise.all([bq.close(), application.close(), library.close()]);
      rmSync(folder, { recursive: true });
    }
  });
}

testOnSharedFile(
  "an idle relay takes no write lock, even if a pending row is blocked",
  async (setup) => {
    const { app, library, outbox, relay } = setup;
    // Create a published row, a parked row, and a pending row that the parked row blocks.
    await outbox.publish(app, URN, {});
    assert.equal((await relay.flush()).published, 1);
    await outbox.publish(app, URN, {}, { key: "k" });
    await app.execute("UPDATE babelqueue_outbox SET status = 'parked' WHERE status = 'pending'");
    await outbox.publish(app, URN, {}, { key: "k" });

    await app.execute("BEGIN IMMEDIATE");
    assert.equal((await relay.drain()).attempted, 0);
    const store = sqliteStore(library.client, { keepPublishedMs: 3_600_000 });
    await store.migrate();
    assert.equal(await store.purge(), false);
    assert.equal((await store.backlog()).pending, 1);
    await app.execute("COMMIT");
  },
);

testOnSharedFile(
  "a companion without due timers takes no write lock, even on its first claim",
  async (setup) => {
    const { app, library } = setup;
    await sqlCompanion(library.executor).migrate();
    await app.execute("BEGIN IMMEDIATE");
    const name = { table: "babelqueue_companion", schema: undefined };
    const store = new SqlCompanionStore(library.executor, name, true);
    const claim = { queues: ["orders"], nowMs: 1, untilMs: 2, max: 10, maxBytes: 1_000 };
    assert.deepEqual(await store.claim(claim, AbortSignal.timeout(10_000)), { timers: [] });
    await app.execute("COMMIT");
  },
);

testOnSharedFile(
  "a publish that fails after a plain BEGIN recommends BEGIN IMMEDIATE, which works",
  async (setup) => {
    const { app, outbox, relay } = setup;

    // The relay writes after the transaction has read, so the transaction can no longer write.
    await outbox.publish(app, URN, {});
    await app.execute("BEGIN");
    await app.query("SELECT count(*) FROM babelqueue_outbox");
    await relay.drain();
    await assert.rejects(outbox.publish(app, URN, {}), /database is locked; .* BEGIN IMMEDIATE$/);
    await app.execute("ROLLBACK");

    // With BEGIN IMMEDIATE, the relay fails instead, and publishes both rows after the commit.
    await outbox.publish(app, URN, {});
    await app.execute("BEGIN IMMEDIATE");
    await app.query("SELECT count(*) FROM babelqueue_outbox");
    await assert.rejects(relay.drain(), /database is locked$/);
    await outbox.publish(app, URN, {});
    await app.execute("COMMIT");
    assert.equal((await relay.drain()).published, 2);
  },
);
