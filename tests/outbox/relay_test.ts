/**
 * Tests how `OutboxRelay` handles each publish result, outages, shutdown and large rows
 * (`outbox/relay.ts`, `outbox/batch.ts`).
 *
 * A relay _claims_ (leases) rows, publishes them, and _marks_ each result in the store. A _parked_
 * row is no longer tried. The second argument of `withOutbox` chooses the broker's answer from the
 * row's number `n` and the number of `times` that it has been sent.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { nextEventLoopTurn, systemClock } from "../../core/clock.ts";
import { BabelQueue, ConnectionError, memory } from "../../mod.ts";
import type { Transport } from "@bq/core/transport";
import { InMemoryOutboxStore, Outbox, OutboxRelay, sqliteStore } from "../../outbox/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, withOutbox } from "./fixture.ts";

withOutbox(
  "publishes rows in the order that they were written, across several batches",
  () => "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    for (let n = 0; n < 95; n++) await write(n);
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, batchSize: 10 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), Array.from({ length: 95 }, (_, n) => n));
    assert.equal(eventsOf("outboxPublished").reduce((sum, { count }) => sum + count, 0), 95);
  },
);

withOutbox(
  "retries a refused row with backoff, and delays only the later rows of its key",
  (n, times) => n === 1 && times < 4 ? "refused" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    await write(1, "a");
    await write(2, "b");
    await write(3, "a");
    await write(4);
    await runRelayUntil(
      new OutboxRelay(bq, store, FAST_RELAY),
      async () => assert.equal((await store.backlog()).pending, 0),
    );
    assert.deepEqual(await published(), [2, 4, 1, 3]);
    const failed = eventsOf("outboxFailed");
    // The backoff starts at the 1 ms of `FAST_RELAY`, and doubles.
    assert.deepEqual(failed.map(({ attempts, retryInMs }) => ({ attempts, retryInMs })), [
      { attempts: 1, retryInMs: 1 },
      { attempts: 2, retryInMs: 2 },
      { attempts: 3, retryInMs: 4 },
    ]);
    assert.equal(eventsOf("outboxParked").length, 0);
  },
);

withOutbox(
  "parks a row after maxAttempts, emits outboxParked, and publishes it once it is unparked",
  (n, times) => n === 1 && times <= 3 ? "refused" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    await write(1, "a");
    await write(2, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 3 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).parked, 1));
    assert.deepEqual(await published(), []);
    assert.deepEqual(
      eventsOf("outboxParked").map(({ rowId, attempts, level }) => ({ rowId, attempts, level })),
      [{ rowId: "1", attempts: 3, level: "error" }],
    );
    assert.match((await store.parked())[0]!.lastError, /^Error: refused|refused$/);

    await store.unpark();
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1, 2]);
  },
);

withOutbox(
  "parks a row immediately after a permanent error",
  (n) => n === 1 ? "unsupported" : "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    await write(2);
    const result = await new OutboxRelay(bq, store, FAST_RELAY).drain();
    assert.deepEqual(result, { published: 1, failed: 1, attempted: 2 });
    assert.deepEqual(await published(), [2]);
    assert.equal((await store.backlog()).parked, 1);
  },
);

withOutbox(
  "polls again soon after it finds a row, even if pollIntervalMs is an hour",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    let written = 1;
    await write(0);
    await runRelayUntil(new OutboxRelay(bq, store, { pollIntervalMs: 3_600_000 }), async () => {
      // Each row is written after the previous one is published, so it needs another poll.
      if (written < 4 && (await store.backlog()).pending === 0) {
        await write(written);
        written++;
      }
      assert.equal((await published()).length, 4);
    });
  },
);

withOutbox(
  "parks a row whose queue is missing or forbidden, and publishes the others",
  (n) => n === 1 ? "denied" : "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    await write(2);
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, batchSize: 1, maxAttempts: 2 });
    assert.equal((await relay.flush()).failed, 1);
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [2]);
    assert.equal((await store.backlog()).parked, 1);
  },
);

let isBrokerDown = true;
withOutbox(
  "backs off, counts no attempt and parks no row while the broker is down",
  () => isBrokerDown ? "down" : "confirmed",
  async ({ bq, store, client, write, published, eventsOf }) => {
    isBrokerDown = true;
    for (let n = 0; n < 5; n++) await write(n, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
    await assert.rejects(relay.flush(), /the line is cut/);
    const rows = (client as DatabaseSync).prepare(`SELECT attempts FROM ${store.table}`).all();
    assert.deepEqual(rows.map(({ attempts }) => attempts), [0, 0, 0, 0, 0]);

    await runRelayUntil(relay, async () => {
      if (eventsOf("outboxBlocked").length >= 3) isBrokerDown = false;
      assert.equal((await store.backlog()).pending, 0);
    });
    assert.deepEqual(await published(), [0, 1, 2, 3, 4]);
    assert.deepEqual(eventsOf("outboxFailed"), []);
    assert.deepEqual(eventsOf("outboxParked"), []);
    // The backoff doubles from 100 ms, and jitter takes off up to half. The third is therefore
    // over 200 ms, and the bound leaves a margin.
    const backoffsMs = eventsOf("outboxBlocked").map(({ backOffMs }) => backOffMs);
    assert.ok(backoffsMs[2]! > 150, `the backoffs were ${backoffsMs} ms`);
  },
);

withOutbox(
  "republishes an uncertain row before the later rows of its key, and counts no attempt",
  (n, times) => n === 1 && times < 3 ? "uncertain" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    await write(1, "a");
    await write(2, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    // Both uncertain publishes did reach the queue.
    assert.deepEqual(await published(), [1, 1, 1, 2]);
    assert.deepEqual(
      eventsOf("outboxFailed").map(({ uncertain, attempts }) => ({ uncertain, attempts })),
      [
        { uncertain: true, attempts: 0 },
        { uncertain: true, attempts: 0 },
      ],
    );
    assert.equal(eventsOf("outboxParked").length, 0);
  },
);

withOutbox(
  "releases a claim unsent if its lease could expire before the broker answers",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    const slowStore = Object.create(store, {
      claim: {
        value: async (limit: number, leaseMs: number) => {
          const claim = await store.claim(limit, leaseMs);
          // This leaves 80 ms of the 200 ms lease, but a publish may take 100 ms.
          await systemClock.sleep(120);
          return claim;
        },
      },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, slowStore, { ...FAST_RELAY, timeoutMs: 100, leaseMs: 200 });
    assert.deepEqual(await relay.flush(), { published: 0, failed: 0, attempted: 0 });
    assert.deepEqual(await published(), []);
    const { records } = await store.claim(1, 1_000);
    assert.equal(records.length, 1);
  },
);

withOutbox(
  "retries a failed mark until the database recovers, and publishes each row once",
  () => "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    for (let n = 0; n < 5; n++) await write(n);
    let remainingFailures = 3;
    const flakyStore = Object.create(store, {
      published: {
        value: (ids: string[]) => {
          if (remainingFailures === 0) return store.published(ids);
          remainingFailures--;
          return Promise.reject(new Error("the database is down"));
        },
      },
      markAndClaim: { value: undefined },
      claim: { value: store.claim.bind(store) },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, flakyStore, { ...FAST_RELAY, batchSize: 2 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [0, 1, 2, 3, 4]);
    assert.equal(eventsOf("outboxBlocked").length, 3);
  },
);

withOutbox(
  "keeps running and publishes every row if every other claim fails",
  () => "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    for (let n = 0; n < 9; n++) await write(n);
    let calls = 0;
    const flakyStore = Object.create(store, {
      claim: {
        value: (limit: number, leaseMs: number) => {
          calls++;
          if (calls % 2 === 1) {
            // A database client may set `fatal` for a lost connection that later recovers.
            const error = Object.assign(new Error("the database is down"), { fatal: true });
            return Promise.reject(error);
          }
          return store.claim(limit, leaseMs);
        },
      },
      markAndClaim: { value: undefined },
      published: { value: store.published.bind(store) },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, flakyStore, { ...FAST_RELAY, batchSize: 2 });
    await assert.rejects(relay.flush(), /the database is down/);
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual((await published()).sort(), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert.ok(eventsOf("outboxBlocked").length > 0, "the relay emitted no outboxBlocked event");
  },
);

withOutbox(
  "rejects a second run(), and stops immediately when it is idle",
  () => "confirmed",
  async ({ bq, store }) => {
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, pollIntervalMs: 60_000 });
    const stop = new AbortController();
    const run = relay.run({ signal: stop.signal });
    await assert.rejects(relay.run(), /it is already running/);

    // The relay becomes healthy at its first claim, finds no row, and goes to sleep.
    await eventually(() => assert.deepEqual(relay.health().reasons, []));
    await nextEventLoopTurn();
    const abortedAtMs = systemClock.elapsed();
    stop.abort();
    await run;
    // The bound is a margin for a busy machine, and is well below the 60 s sleep.
    const stopMs = systemClock.elapsed() - abortedAtMs;
    assert.ok(stopMs < 10_000, `the relay took ${stopMs} ms to stop`);
  },
);

withOutbox(
  "marks its published rows and releases the rest if it is stopped while busy",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    for (let n = 0; n < 50; n++) await write(n);
    const stop = new AbortController();
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, batchSize: 1 });
    const run = relay.run({ signal: stop.signal });
    await eventually(async () => {
      const { length } = await published();
      assert.ok(length > 5, `only ${length} rows are published`);
    });
    stop.abort();
    await run;

    const unpublishedCount = 50 - (await published()).length;
    assert.equal((await store.backlog()).pending, unpublishedCount);
    const { records: claimable } = await store.claim(50, 1_000);
    assert.equal(claimable.length, unpublishedCount);
  },
);

withOutbox(
  "run() resolves without publishing if its signal is already aborted",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    await new OutboxRelay(bq, store).run({ signal: AbortSignal.abort() });
    assert.deepEqual(await published(), []);
  },
);

withOutbox(
  "run() rejects if the client is closed or the broker reports a fatal error",
  () => "confirmed",
  async ({ bq, store, write }) => {
    await write(1);
    const unauthorized = new BabelQueue({
      ...memory(),
      name: "wrong",
      capabilities: bq.transport.capabilities,
      policy: bq.transport.policy,
      open: () => Promise.reject(new ConnectionError("wrong password", { fatal: true })),
      close: () => Promise.resolve(),
    } as unknown as Transport, { onEvent: () => {} });
    await assert.rejects(new OutboxRelay(unauthorized, store, FAST_RELAY).run(), /wrong password/);
    await unauthorized.close();
    // The failed relay has released its row.
    assert.equal((await store.claim(1, 1)).records.length, 1);

    // A relay notices a closed client only when it has a row, so let the 1 ms lease expire.
    await bq.close();
    await eventually(async () => assert.equal((await store.claim(1, 1)).records.length, 1));
    await assert.rejects(new OutboxRelay(bq, store, FAST_RELAY).run(), /closed/);
  },
);

test("OutboxRelay lowers the limit of fetchUnpublished() after a batch of large rows", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  for (const length of [...Array(8).fill(2_200_000), ...Array(8).fill(1)]) {
    await store.save(JSON.stringify({ text: "x".repeat(length) }), "orders");
  }
  const batchSizes: number[] = [];
  const fetch = store.fetchUnpublished.bind(store);
  const contractStore = {
    save: store.save.bind(store),
    markPublished: store.markPublished.bind(store),
    markFailed: store.markFailed.bind(store),
    fetchUnpublished: async (limit: number) => {
      const rows = await fetch(limit);
      if (rows.length > 0) batchSizes.push(rows.length);
      return rows;
    },
  };
  await new OutboxRelay(bq, contractStore, { batchSize: 4 }).drain();
  await bq.close();
  // Two large rows reach a batch's limit of 4 MiB. Each row limit depends on the previous batch,
  // so it drops to 2 after the first large rows, and returns to 4 after the first small rows.
  assert.deepEqual(batchSizes, [4, 2, 2, 2, 4, 2]);
});

for (const kind of ["in-memory", "sqlite"]) {
  test(`flush() and each pass of drain() publish batchSize rows, even above 4 MiB (${kind} store)`, async () => {
    const database = new DatabaseSync(":memory:");
    const store = kind === "sqlite" ? sqliteStore(database) : new InMemoryOutboxStore();
    if ("migrate" in store) await store.migrate();
    const bq = new BabelQueue(memory());
    const outbox = new Outbox(bq, store);
    database.exec("BEGIN");
    for (const length of [...Array(26).fill(1_100_000), ...Array(16).fill(1)]) {
      await outbox.publish(database, "urn:babel:mails:send", { text: "x".repeat(length) });
    }
    database.exec("COMMIT");
    const relay = new OutboxRelay(bq, store, { batchSize: 8 });
    const publishedPerCall = [(await relay.drain(2)).published];
    while (publishedPerCall.at(-1) !== 0) publishedPerCall.push((await relay.flush()).published);
    await bq.close();
    database.close();
    // Of the 42 rows, `drain(2)` publishes two batches of 8, and each `flush()` one batch.
    assert.deepEqual(publishedPerCall, [16, 8, 8, 8, 2, 0]);
  });
}
