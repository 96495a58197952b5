/**
 * One bad row holds no other, and `drain()` publishes all that is due.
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

const upTo = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

/** Lets each request with a bad message fail as a whole. Returns the sizes of the requests. */
function failTogether({ transport }: BabelQueue, bad: number[], outcome: PublishOutcome): number[] {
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
        failTogether(bq, bad, outcome);
        for (const n of upTo(8)) await write(n);
        await new OutboxRelay(bq, store, { maxAttempts: 1 }).drain();
        assert.deepEqual((await published()).sort(), upTo(8).filter((n) => !bad.includes(n)));
        assert.deepEqual((await store.parked()).map(({ id }) => Number(id) - 1), bad);
      },
    );
  }
}

withOutbox("finds good rows behind many large ones", () => "confirmed", async (fixture) => {
  const { bq, store, client, published } = fixture;
  failTogether(bq, upTo(5), OUTCOMES.refuses);
  for (const n of upTo(7)) {
    await store.save(
      `{"data":{"n":${n},"text":"${"x".repeat(n < 5 ? 9 : n)}"}}`,
      "orders",
      {},
      client,
    );
  }
  assert.equal((await new OutboxRelay(bq, store).flush()).failed, 5);
  assert.deepEqual(await published(), [5, 6]);
});

withOutbox(
  "sends only three rows alone to a queue that takes none",
  () => "confirmed",
  async (fixture) => {
    const sizes = failTogether(fixture.bq, upTo(50), OUTCOMES.refuses);
    for (const n of upTo(50)) await fixture.write(n);
    assert.equal((await new OutboxRelay(fixture.bq, fixture.store).flush()).failed, 50);
    assert.deepEqual(sizes, [50, 1, 1, 1]);
  },
);

withOutbox("counts no row while every publish is uncertain", () => "uncertain", async (fixture) => {
  const { bq, store, write, eventsOf } = fixture;
  for (const n of upTo(5)) await write(n);
  await assert.rejects(new OutboxRelay(bq, store, { maxAttempts: 1 }).flush(), /no answer/);
  assert.deepEqual(eventsOf("outboxFailed").map(({ attempts }) => attempts), [0, 0, 0, 0, 0]);
});

for (const backoffStepMs of [0, 60_000]) {
  withOutbox(
    `drains the rows behind batches that are all refused, with a backoff of ${backoffStepMs} ms`,
    (n) => n < 25 ? "refused" : "confirmed",
    async ({ bq, store, write, published }) => {
      for (const n of upTo(27)) await write(n);
      const done = await new OutboxRelay(bq, store, { batchSize: 5, backoffStepMs }).drain();
      assert.deepEqual([done.failed, await published()], [25, [25, 26]]);
      const free = (await store.claim(100, 1)).records.map(({ attempts }) => attempts);
      assert.deepEqual(free, backoffStepMs === 0 ? Array(25).fill(1) : []);
    },
  );
}

for (const method of ["drain", "run"] as const) {
  withOutbox(
    `finds a row behind more blocked rows than one claim reads, in ${method}()`,
    () => "confirmed",
    async ({ bq, store, client, write, published }) => {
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
  for (const n of upTo(10_001)) await store.save(`{"n":${n}}`, "orders", { key: "a" });
  await store.save("{}", "others");
  const fetch = store.fetchUnpublished.bind(store);
  let read = 0;
  store.fetchUnpublished = (...args) => fetch(...args).then((rows) => (read += rows.length, rows));
  const relay = new OutboxRelay(bq, store);
  assert.equal((await relay.flush()).published, 2);
  assert.deepEqual([(await relay.drain()).published, read], [10_000, 10_002]);
  await bq.close();
});

test("InMemoryOutboxStore gives the oldest row of a key, in whatever order rows are marked", async () => {
  const store = new InMemoryOutboxStore();
  const firsts = async () =>
    (await store.fetchUnpublished(9, { firstOfKey: true })).map(({ id }) => id);
  for (const _ of upTo(4)) await store.save("{}", "orders", { key: "a" });
  await store.markPublished(["ob-2", "ob-4", "ob-1", "ob-1"]);
  await store.save("{}", "orders", { key: "a" });
  assert.deepEqual(await firsts(), ["ob-3"]);
  await store.markPublished(["ob-3", "ob-5"]);
  await store.save("{}", "orders", { key: "a" });
  assert.deepEqual([await firsts(), store.pendingCount()], [["ob-6"], 1]);
});

test("OutboxRelay does not read refused rows in memory again for each batch", async () => {
  const bq = new BabelQueue(memory(), { onEvent: () => {} });
  const store = new InMemoryOutboxStore();
  for (const _ of upTo(1_000)) await store.save("no JSON", "orders");
  await store.save("{}", "orders");
  const fetch = store.fetchUnpublished.bind(store);
  let read = 0;
  store.fetchUnpublished = (...args) => fetch(...args).then((rows) => (read += rows.length, rows));
  assert.equal((await new OutboxRelay(bq, store, { batchSize: 10 }).drain()).published, 1);
  assert.ok(read < 5_000, `${read} rows`);
  await bq.close();
});
