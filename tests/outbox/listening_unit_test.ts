/**
 * Tests how a PostgreSQL store stops listening for writes (`outbox/clients.ts`), and when a relay
 * listens again (`outbox/relay.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { OutboxRelay, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { advanceUntilSettled, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

test("listen() calls unlisten as a method of the subscription, as Bun.sql requires", async () => {
  const subscription = {
    isListening: true,
    unlisten() {
      this.isListening = false;
      return Promise.resolve();
    },
  };
  const client = { unsafe() {}, listen: () => Promise.resolve(subscription) };
  await postgresStore(client).listen!(() => {}, AbortSignal.abort());
  assert.equal(subscription.isListening, false);
});

// Without jitter, the backoff starts at 100 ms and doubles.
for (
  const { what, listenMs, expectedWaitsMs } of [
    { what: "keeps growing", listenMs: 29_999, expectedWaitsMs: [100, 200, 400, 800] },
    { what: "starts over", listenMs: 30_000, expectedWaitsMs: [100, 200, 100, 200] },
  ]
) {
  test(`the backoff before a relay listens again ${what} after ${listenMs} ms of listening`, () =>
    withClient({ random: () => 0 }, async ({ bq, clock }) => {
      const stop = new AbortController();
      const waitsMs: number[] = [];
      let lostAtMs: number | undefined;
      // Only the third connection lasts. The others are lost immediately.
      async function listen(): Promise<void> {
        if (lostAtMs !== undefined) waitsMs.push(clock.elapsed() - lostAtMs);
        if (waitsMs.length === 2) await clock.sleep(listenMs);
        if (waitsMs.length === expectedWaitsMs.length) stop.abort();
        lostAtMs = clock.elapsed();
      }
      const database = new DatabaseSync(":memory:");
      const store = Object.assign(sqliteStore(database), { listen });
      await store.migrate();

      const relay = new OutboxRelay(bq, store, { pollIntervalMs: 3_600_000 });
      await advanceUntilSettled(relay.run({ signal: stop.signal }), clock);
      database.close();

      assert.deepEqual(waitsMs, expectedWaitsMs);
    }));
}
