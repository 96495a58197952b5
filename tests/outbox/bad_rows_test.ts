/**
 * Tests that a row which cannot be published does not block unrelated rows, and that `drain()`
 * finds every due row (`outbox/batch.ts`, `outbox/relay.ts`, `outbox/memory_store.ts`).
 *
 * A broker may fail a whole request because of one _bad_ row. The relay then resends the rows one
 * at a time to find it. A _parked_ row is kept but no longer tried, and blocks the later rows of
 * its key. Tests identify a row by the number `n` in its payload.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, BabelQueueError, memory, PublishUncertainError } from "../../mod.ts";
import { InMemoryOutboxStore, OutboxRelay } from "../../outbox/mod.ts";
import type { PublishOutcome } from "../../transports/kit/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, withOutbox } from "./fixture.ts";

const range = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

/** Fails every request that contains a bad row. Returns a live list of all request sizes. */
function failRequestsContaining(
  { transport }: BabelQueue,
  bad: number[],
  outcome: PublishOutcome,
): number[] {
  const { publish } = transport;
  const sizes: number[] = [];
  transport.publish = (queue, messages, options) => {
    sizes.push(messages.length);
    return messages.some(({ body }) => bad.includes(JSON.parse(text(body)).data.n))
      ? Promise.resolve(messages.map(() => outcome))
      : publish(queue, messages, options);
  };
  return sizes;
}

/** Counts the rows that the store's `fetchUnpublished` returns from now on. */
function countFetches(store: InMemoryOutboxStore): { rows: number } {
  const fetched = { rows: 0 };
  const fetchUnpublished = store.fetchUnpublished.bind(store);
  store.fetchUnpublished = async (...args) => {
    const rows = await fetchUnpublished(...args);
    fetched.rows += rows.length;
    return rows;
  };
  return fetched;
}

const OUTCOMES = {
  refuses: { status: "failed", error: new Error("too large") },
  "cannot support": { status: "failed", error: new BabelQueueError("unsupported", "no delay") },
  drops: { status: "uncertain", error: new PublishUncertainError("the connection is lost") },
} as const;

for (const [verb, outcome] of Object.entries(OUTCOMES)) {
  for (const bad of [[3], [0, 1]]) {
    withOutbox(
      `parks only rows ${bad} when the broker ${verb} their whole request`,
      () => "confirmed",
      async ({ bq, store, write, published }) => {
        failRequestsContaining(bq, bad, outcome);
        for (const n of range(8)) await write(n);
        await new OutboxRelay(bq, store, { maxAttempts: 1 }).drain();
        assert.deepEqual((await published()).sort(), range(8).filter((n) => !bad.includes(n)));
        // Row ids start at 1, and payload numbers at 0.
        assert.deepEqual((await store.parked()).map(({ id }) => Number(id) - 1), bad);
      },
    );
  }
}

withOutbox(
  "publishes the small rows of a batch that starts with five refused larger rows",
  () => "confirmed",
  async ({ bq, store, client, published }) => {
    // After two failed resends, the relay tries the smallest row before it blames the queue.
    failRequestsContaining(bq, range(5), OUTCOMES.refuses);
    for (const n of range(7)) {
      const padding = "x".repeat(n < 5 ? 9 : n);
      await store.save(`{"data":{"n":${n},"text":"${padding}"}}`, "orders", {}, client);
    }
    assert.equal((await new OutboxRelay(bq, store).flush()).failed, 5);
    assert.deepEqual(await published(), [5, 6]);
  },
);

withOutbox(
  "resends only three rows individually if the queue refuses every row",
  () => "confirmed",
  async (fixture) => {
    const sizes = failRequestsContaining(fixture.bq, range(50), OUTCOMES.refuses);
    for (const n of range(50)) await fixture.write(n);
    assert.equal((await new OutboxRelay(fixture.bq, fixture.store).flush()).failed, 50);
    assert.deepEqual(sizes, [50, 1, 1, 1]);
  },
);

withOutbox(
  "counts no attempt if every publish is uncertain",
  () => "uncertain",
  async ({ bq, store, write, eventsOf }) => {
    for (const n of range(5)) await write(n);
    await assert.rejects(new OutboxRelay(bq, store, { maxAttempts: 1 }).flush(), /no answer/);
    assert.deepEqual(eventsOf("outboxFailed").map(({ attempts }) => attempts), [0, 0, 0, 0, 0]);
  },
);

for (const backoffStepMs of [0, 60_000]) {
  withOutbox(
    `drains the rows that follow five fully refused batches, with a backoff of ${backoffStepMs} ms`,
    (n) => n < 25 ? "refused" : "confirmed",
    async ({ bq, store, write, published }) => {
      for (const n of range(27)) await write(n);
      const { failed } = await new OutboxRelay(bq, store, { batchSize: 5, backoffStepMs }).drain();
      assert.equal(failed, 25);
      assert.deepEqual(await published(), [25, 26]);

      // Each refused row was tried once, and can be claimed again unless it is in backoff.
      const { records: claimable } = await store.claim(100, 1);
      assert.deepEqual(
        claimable.map(({ attempts }) => attempts),
        backoffStepMs === 0 ? Array(25).fill(1) : [],
      );
    },
  );
}

for (const method of ["drain", "run"] as const) {
  withOutbox(
    `finds a row that follows more blocked rows than one claim reads, in ${method}()`,
    () => "confirmed",
    async ({ bq, store, client, write, published }) => {
      // The invalid row will be parked, and blocks the 55,000 later rows of its key.
      await store.save("no JSON", "orders", { key: "a" }, client);
      (client as { exec(sql: string): void }).exec(
        "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 55000) " +
          `INSERT INTO ${store.table} (queue, body, message_key) SELECT 'orders', '{}', 'a' FROM r`,
      );
      await write(1);
      const relay = new OutboxRelay(bq, store, {
        ...FAST_RELAY,
        batchSize: 1,
        pollIntervalMs: 3_600_000,
      });
      if (method === "drain") await relay.drain();
      else await runRelayUntil(relay, async () => assert.equal((await bq.size()).ready, 1));
      assert.deepEqual(await published(), [1]);
    },
  );
}

test("OutboxRelay drains a long backlog of one key in memory, and reads each row once", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  for (const n of range(10_001)) await store.save(`{"n":${n}}`, "orders", { key: "a" });
  await store.save("{}", "others");
  const fetched = countFetches(store);
  const relay = new OutboxRelay(bq, store);
  // The first batch has the key's oldest row and the row without a key.
  assert.equal((await relay.flush()).published, 2);
  assert.equal((await relay.drain()).published, 10_000);
  assert.equal(fetched.rows, 10_002);
  await bq.close();
});

test("InMemoryOutboxStore returns a key's oldest pending row after rows are marked out of order", async () => {
  const store = new InMemoryOutboxStore();
  const oldestIds = async () =>
    (await store.fetchUnpublished(9, { firstOfKey: true })).map(({ id }) => id);
  for (const _ of range(4)) await store.save("{}", "orders", { key: "a" });
  await store.markPublished(["ob-2", "ob-4", "ob-1", "ob-1"]);
  await store.save("{}", "orders", { key: "a" });
  assert.deepEqual(await oldestIds(), ["ob-3"]);

  // The key runs out of rows, and then gets a new one.
  await store.markPublished(["ob-3", "ob-5"]);
  await store.save("{}", "orders", { key: "a" });
  assert.deepEqual(await oldestIds(), ["ob-6"]);
  assert.equal(store.pendingCount(), 1);
});

test("OutboxRelay does not reread an in-memory store's invalid rows for each batch", async () => {
  const bq = new BabelQueue(memory(), { onEvent: () => {} });
  const store = new InMemoryOutboxStore();
  for (const _ of range(1_000)) await store.save("no JSON", "orders");
  await store.save("{}", "orders");
  const fetched = countFetches(store);
  assert.equal((await new OutboxRelay(bq, store, { batchSize: 10 }).drain()).published, 1);
  // The bound is a budget. Rereading for each of the 100 batches would take about 50,000 rows.
  assert.ok(fetched.rows < 5_000, `the relay fetched ${fetched.rows} rows`);
  await bq.close();
});
