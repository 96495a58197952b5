/**
 * The relay's reaction to each publish result and to a database outage.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { systemClock } from "../../core/clock.ts";
import { BabelQueue, ConnectionError, memory } from "../../mod.ts";
import type { Transport } from "@bq/core/transport";
import { InMemoryOutboxStore, Outbox, OutboxRelay, sqliteStore } from "../../outbox/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, withOutbox } from "./fixture.ts";

withOutbox(
  "publishes in the order of writing, however many batches that takes",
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
  "tries a refused row again with backoff; its key waits for it, and no other",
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
    assert.deepEqual(failed.map(({ attempts, retryInMs }) => [attempts, retryInMs]), [[1, 1], [
      2,
      2,
    ], [3, 4]]);
    assert.equal(eventsOf("outboxParked").length, 0);
  },
);

withOutbox(
  "parks a row after maxAttempts, with an event, and publishes it once it is unparked",
  (n, times) => n === 1 && times <= 3 ? "refused" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    await write(1, "a");
    await write(2, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 3 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).parked, 1));
    assert.deepEqual(await published(), []);
    const [event, ...more] = eventsOf("outboxParked");
    assert.deepEqual([event?.rowId, event?.attempts, event?.level, more.length], [
      "1",
      3,
      "error",
      0,
    ]);
    assert.match((await store.parked())[0]!.lastError, /^Error: refused|refused$/);
    await store.unpark();
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1, 2]);
  },
);

withOutbox(
  "parks a row at once after a permanent error",
  (n) => n === 1 ? "unsupported" : "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    await write(2);
    const done = await new OutboxRelay(bq, store, FAST_RELAY).drain();
    assert.deepEqual(done, { published: 1, failed: 1, attempted: 2 });
    assert.deepEqual([await published(), (await store.backlog()).parked], [[2], 1]);
  },
);

withOutbox(
  "polls again soon after it found a row",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    let written = 1;
    await write(0);
    await runRelayUntil(new OutboxRelay(bq, store, { pollIntervalMs: 3_600_000 }), async () => {
      if (written < 4 && (await store.backlog()).pending === 0) await write(written++);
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
    assert.deepEqual([await published(), (await store.backlog()).parked], [[2], 1]);
  },
);

let cut = true;
withOutbox(
  "neither counts nor parks anything while the broker is down",
  () => cut ? "down" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    cut = true;
    for (let n = 0; n < 5; n++) await write(n, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
    await assert.rejects(relay.flush(), /the line is cut/);
    await runRelayUntil(relay, async () => {
      if (eventsOf("outboxBlocked").length >= 3) cut = false;
      assert.equal((await store.backlog()).pending, 0);
    });
    assert.deepEqual(await published(), [0, 1, 2, 3, 4]);
    assert.deepEqual([eventsOf("outboxFailed"), eventsOf("outboxParked")], [[], []]);
    const waits = eventsOf("outboxBlocked").map(({ backOffMs }) => backOffMs);
    assert.ok(waits[2]! > 150, `${waits}`);
  },
);

withOutbox(
  "publishes an uncertain row again, uncounted, and later ones of its key after it",
  (n, times) => n === 1 && times < 3 ? "uncertain" : "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    await write(1, "a");
    await write(2, "a");
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1, 1, 1, 2]);
    assert.deepEqual(
      eventsOf("outboxFailed").map(({ uncertain, attempts }) => [uncertain, attempts]),
      [
        [true, 0],
        [true, 0],
      ],
    );
    assert.equal(eventsOf("outboxParked").length, 0);
  },
);

withOutbox(
  "sends nothing of a claim that could end before the broker answers, and gives it back",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1);
    const slow = Object.create(store, {
      claim: {
        value: async (limit: number, leaseMs: number) => {
          const claim = await store.claim(limit, leaseMs);
          // The fault: less of the lease is left than a publish may take.
          await systemClock.sleep(120);
          return claim;
        },
      },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, slow, { ...FAST_RELAY, timeoutMs: 100, leaseMs: 200 });
    assert.deepEqual(await relay.flush(), { published: 0, failed: 0, attempted: 0 });
    assert.deepEqual(await published(), []);
    const { records } = await store.claim(1, 1_000);
    assert.equal(records.length, 1);
  },
);

withOutbox(
  "marks what it published as soon as the database answers, and publishes it once",
  () => "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    for (let n = 0; n < 5; n++) await write(n);
    let failures = 3;
    const shaky = Object.create(store, {
      published: {
        value: (ids: string[]) =>
          failures-- > 0 ? Promise.reject(new Error("the database is down")) : store.published(ids),
      },
      markAndClaim: { value: undefined },
      claim: { value: store.claim.bind(store) },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, shaky, { ...FAST_RELAY, batchSize: 2 });
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [0, 1, 2, 3, 4]);
    assert.equal(eventsOf("outboxBlocked").length, 3);
  },
);

withOutbox(
  "continues when the database was down at a claim",
  () => "confirmed",
  async ({ bq, store, write, published, eventsOf }) => {
    for (let n = 0; n < 9; n++) await write(n);
    let calls = 0;
    const shaky = Object.create(store, {
      claim: {
        value: (limit: number, leaseMs: number) =>
          ++calls % 2 === 1
            // As a client says it of a connection that is lost.
            ? Promise.reject(Object.assign(new Error("the database is down"), { fatal: true }))
            : store.claim(limit, leaseMs),
      },
      markAndClaim: { value: undefined },
      published: { value: store.published.bind(store) },
      release: { value: store.release.bind(store) },
    });
    const relay = new OutboxRelay(bq, shaky, { ...FAST_RELAY, batchSize: 2 });
    await assert.rejects(relay.flush(), /the database is down/);
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual((await published()).sort(), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert.ok(eventsOf("outboxBlocked").length > 0);
  },
);

withOutbox(
  "stops at once when it is idle, and marks what it has published when it is not",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, pollIntervalMs: 60_000 });
    const stop = new AbortController();
    const run = relay.run({ signal: stop.signal });
    await assert.rejects(relay.run(), /it is already running/);
    stop.abort();
    await run;
    for (let n = 0; n < 50; n++) await write(n);
    const again = new AbortController();
    const small = new OutboxRelay(bq, store, { ...FAST_RELAY, batchSize: 1 }).run({
      signal: again.signal,
    });
    await eventually(async () => assert.ok((await published()).length > 5));
    again.abort();
    await small;
    const { length } = await published();
    assert.equal((await store.backlog()).pending, 50 - length);
    const rest = await store.claim(50, 1_000);
    assert.equal(rest.records.length, 50 - length, "nothing is left claimed");
    await new OutboxRelay(bq, store).run({ signal: AbortSignal.abort() });
  },
);

withOutbox(
  "ends with the error when the client is closed or the broker reports a fatal error",
  () => "confirmed",
  async ({ bq, store, write }) => {
    await write(1);
    const wrong = new BabelQueue({
      ...memory(),
      name: "wrong",
      capabilities: bq.transport.capabilities,
      policy: bq.transport.policy,
      open: () => Promise.reject(new ConnectionError("wrong password", { fatal: true })),
      close: () => Promise.resolve(),
    } as unknown as Transport, { onEvent: () => {} });
    await assert.rejects(new OutboxRelay(wrong, store, FAST_RELAY).run(), /wrong password/);
    await wrong.close();
    assert.equal((await store.claim(1, 1)).records.length, 1);
    await bq.close();
    await eventually(async () => assert.equal((await store.claim(1, 1)).records.length, 1));
    await assert.rejects(new OutboxRelay(bq, store, FAST_RELAY).run(), /closed/);
  },
);

test("asks a store of the contract for fewer rows after large ones", async () => {
  const [bq, store] = [new BabelQueue(memory()), new InMemoryOutboxStore()];
  for (const length of [...Array(8).fill(2_200_000), ...Array(8).fill(1)]) {
    await store.save(JSON.stringify({ text: "x".repeat(length) }), "orders");
  }
  const batches: number[] = [];
  const fetch = store.fetchUnpublished.bind(store);
  const plain = {
    save: store.save.bind(store),
    markPublished: store.markPublished.bind(store),
    markFailed: store.markFailed.bind(store),
    fetchUnpublished: async (limit: number) => {
      const rows = await fetch(limit);
      if (rows.length > 0) batches.push(rows.length);
      return rows;
    },
  };
  await new OutboxRelay(bq, plain, { batchSize: 4 }).drain();
  await bq.close();
  assert.deepEqual(batches, [4, 2, 2, 2, 4, 2]);
});

for (const kind of ["contract", "sqlite"]) {
  test(`a flush and a pass of a drain take batchSize rows, however large: ${kind}`, async () => {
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
    const flushes = [(await relay.drain(2)).published];
    while (flushes.at(-1) !== 0) flushes.push((await relay.flush()).published);
    await bq.close();
    database.close();
    assert.deepEqual(flushes, [16, 8, 8, 8, 2, 0]);
  });
}
