/**
 * The writer of the outbox, and stores without leases.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  type BabelQueueError,
  defineMessage,
  type Envelope,
  memory,
} from "../../mod.ts";
import { EnvelopeCodec } from "../../core/mod.ts";
import type { Outgoing } from "../../transports/kit/mod.ts";
import {
  InMemoryOutboxStore,
  Outbox,
  type OutboxRecord,
  OutboxRelay,
  outboxSchema,
  postgresStore,
} from "../../outbox/mod.ts";
import { resolveRelayOptions } from "../../outbox/relay_options.ts";
import { fakeClock } from "../../features/testing/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { bodyText } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, scriptedTransport, URN } from "./fixture.ts";

test("Outbox.publish() writes what publish() would have sent", async () => {
  const sent: Outgoing[] = [];
  const bq = new BabelQueue(
    scriptedTransport((message) => {
      sent.push(message);
      return "confirmed";
    }),
    { queue: "orders" },
  );
  const plugged: string[] = [];
  bq.use({
    name: "changes",
    publish: (message, next) => {
      plugged.push(message.messageId);
      return next({
        data: { ...message.data, sealed: true },
        headers: { ...message.headers, traceparent: "00-1" },
        meta: { ext: { a: 1 } },
      });
    },
  });
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  const options = {
    queue: "mail",
    key: "k",
    headers: { "x-a": "é" },
    delayMs: 60_000,
    traceId: "t",
  };
  const ids = [
    await bq.publish(URN, { n: 1n }, options),
    await outbox.publish(null, URN, { n: 1n }, options),
  ];
  assert.deepEqual(plugged, ids);
  assert.equal(sent.length, 1);
  await new OutboxRelay(bq, store).flush();
  const [direct, relayed] = sent.map(({ body, canonical, delayMs, ...beside }) => {
    const { meta, ...envelope } = EnvelopeCodec.decode(body) as unknown as Envelope;
    const { id, created_at, ...others } = meta;
    assert.ok(created_at > 0 && canonical !== null);
    return { id, others, envelope, beside, later: (delayMs ?? 0) > 0 };
  });
  assert.deepEqual([direct?.id, relayed?.id], ids);
  assert.deepEqual({ ...relayed, id: "" }, { ...direct, id: "" });
  await bq.close();
});

test("Outbox.publish() writes nothing that publish() would refuse, and passes on the database's error", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders" });
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  const Order = defineMessage(URN, {
    "~standard": {
      version: 1,
      vendor: "test",
      validate: (value) => ({ issues: [{ message: `no order: ${JSON.stringify(value)}` }] }),
    },
  });
  const code = (expected: string) => (error: BabelQueueError) => error.code === expected;
  await assert.rejects(outbox.publish(null, Order, {}), code("invalid_payload"));
  await assert.rejects(outbox.publish(null, " ", {}), code("invalid_envelope"));
  await assert.rejects(outbox.publish(null, URN, { a: NaN }), code("invalid_data"));
  await assert.rejects(outbox.publish(null, URN, {}, { queue: "" }), code("invalid_option"));
  bq.use({ name: "no", publish: () => Promise.reject(new Error("the plugin says no")) });
  await assert.rejects(outbox.publish(null, URN, {}), /the plugin says no/);
  assert.equal(store.pendingCount(), 0);
  const full = new Error("the disk is full");
  const plain = new BabelQueue(memory());
  const broken = new Outbox(plain, { save: () => Promise.reject(full) });
  await assert.rejects(broken.publish(null, URN, {}), (error) => error === full);
  assert.throws(() => new Outbox(bq, {} as never), code("invalid_option"));
  await plain.close();
  await bq.close();
});

// Contract: C223, C233.
test("Outbox.write() takes an envelope of its own; the queue is the envelope's, else 'default'", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  const made = EnvelopeCodec.make(URN, { n: 1 }, { queue: "mail" });
  const { queue: _, ...meta } = EnvelopeCodec.make(URN, {}).meta;
  const nowhere = { ...EnvelopeCodec.make(URN, {}), meta: meta as typeof made.meta };
  assert.equal(await outbox.write(null, made), "ob-1");
  assert.equal(await outbox.write(null, nowhere, { key: "k" }), "ob-2");
  const rows = await store.fetchUnpublished(9);
  assert.deepEqual(rows.map(({ queue, key, body }) => [queue, key, body]), [
    ["mail", undefined, EnvelopeCodec.encode(made)],
    ["default", "k", EnvelopeCodec.encode(nowhere)],
  ]);
  await bq.close();
});

// Contract: C221, C222, C226, C228.
test("OutboxRelay takes the contract's own store, whose rows may fail and have keys", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(
    scriptedTransport(({ body }) => {
      const { n } = JSON.parse(text(body)).data;
      return n === 1 ? "refused" : "confirmed";
    }),
    { queue: "orders", clock, onEvent: () => {} },
  );
  const rows = new InMemoryOutboxStore();
  const calls: string[] = [];
  const store = {
    save: (encoded: string, queue: string): Promise<string> => rows.save(encoded, queue),
    async fetchUnpublished(limit: number): Promise<readonly OutboxRecord[]> {
      const records = await rows.fetchUnpublished(limit);
      return records.map((record) => ({ ...record, key: record.id === "ob-4" ? "b" : "a" }));
    },
    markPublished: (
      ids: string[],
    ): Promise<void> => (calls.push(`published ${ids}`), rows.markPublished(ids)),
    markFailed: (
      id: string,
      error: string,
    ): Promise<void> => (calls.push(`failed ${id}`), rows.markFailed(id, error)),
  };
  const outbox = new Outbox(bq, store);
  for (let n = 1; n <= 4; n++) await outbox.publish(null, URN, { n });
  const relay = new OutboxRelay(bq, store, { maxAttempts: 2, backoffStepMs: 1, backoffCapMs: 1 });
  assert.deepEqual(await relay.flush(), { published: 1, failed: 1, attempted: 2 });
  assert.deepEqual(calls, ["published ob-4", "failed ob-1"]);
  await clock.advance(1);
  assert.deepEqual(await relay.flush(), { published: 0, failed: 1, attempted: 1 });
  assert.deepEqual([rows.attemptsOf("ob-1"), rows.lastErrorOf("ob-1"), rows.pendingCount()], [
    2,
    "BabelQueueError: Cannot publish to 'orders': refused",
    3,
  ]);
  // Parked here means that this relay tries it no more.
  assert.deepEqual(await relay.flush(), { published: 0, failed: 0, attempted: 0 });
  await bq.close();
});

test("OutboxRelay publishes a row again when the contract's store failed to mark it (C230)", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock });
  const store = new InMemoryOutboxStore();
  await new Outbox(bq, store).publish(null, URN, {});
  const relay = new OutboxRelay(bq, store);
  const { markPublished } = store;
  store.markPublished = () => Promise.reject(new Error("the database is down"));
  await assert.rejects(relay.flush(), /the database is down/);
  store.markPublished = markPublished;
  await clock.advance(60_000);
  assert.deepEqual([(await relay.flush()).published, store.pendingCount()], [1, 0]);
  await bq.close();
});

test("OutboxRelay finds the rows behind a blocked key in the contract's store (C236)", async () => {
  const bq = new BabelQueue(memory(), { onEvent() {} });
  const store = new InMemoryOutboxStore();
  // As the store of another SDK, which knows no `firstOfKey`.
  const fetch = store.fetchUnpublished.bind(store);
  store.fetchUnpublished = (limit) => fetch(limit);
  await store.save("no JSON", "orders", { key: "a" });
  for (const key of "aaaaaaaaab") await store.save("{}", "orders", { key });
  const relay = new OutboxRelay(bq, store, { batchSize: 2 });
  assert.equal((await relay.flush()).failed, 1);
  assert.deepEqual([(await relay.drain()).published, store.pendingCount()], [1, 10]);
  await bq.close();
});

test("OutboxRelay publishes every row that the contract's store has claimed for it (C225)", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  for (let n = 0; n < 9; n++) await store.save("{}", "orders");
  const unclaimed = [...await store.fetchUnpublished(9)];
  store.fetchUnpublished = (limit) => Promise.resolve(unclaimed.splice(0, limit));
  const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, batchSize: 2 });
  await runRelayUntil(relay, () => assert.equal(store.pendingCount(), 0));
  await bq.close();
});

test("OutboxRelay.drain() publishes the stored bytes, and stops at maxPasses (C224, C231)", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  const body = '{ "n": 9007199254740993, "2": "\\/" }';
  for (let n = 0; n < 3; n++) await store.save(body, "orders");
  await new OutboxRelay(bq, store, { batchSize: 1 }).drain(2);
  assert.deepEqual(await Array.fromAsync(bq.peek("orders"), bodyText), [body, body]);
  await bq.close();
});

// Contract: C227.
test("OutboxRelay takes 100 rows a batch by default, and backs off from 1 s to 5 min", () => {
  const { batchSize, backoffStepMs, backoffCapMs } = resolveRelayOptions({});
  assert.deepEqual([batchSize, backoffStepMs, backoffCapMs], [100, 1_000, 300_000]);
});

test("OutboxRelay refuses options and stores that cannot work", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  for (
    const options of [
      { batchSize: 0 },
      { leaseMs: 100, timeoutMs: 51 },
      { maxAttempts: 1.5 },
      { pollIntervalMs: 0 },
      { unknown: 1 },
    ]
  ) {
    assert.throws(
      () => new OutboxRelay(bq, store, options),
      (error: BabelQueueError) => error.code === "invalid_option",
    );
  }
  assert.throws(
    () => new OutboxRelay(bq, {} as never),
    /no claim\(\) or fetchUnpublished\(\) method/,
  );
  await assert.rejects(new OutboxRelay(bq, store).drain(-1), /maxPasses/);
  await bq.close();
});

// Contract: C234.
test("outboxSchema() prints the statements of every database, and rejects invalid names", () => {
  for (const dialect of ["postgres", "mysql", "sqlite"] as const) {
    const statements = outboxSchema(dialect, { table: "box", schema: "app" }).join(";\n");
    for (
      const column of [
        "queue",
        "body",
        "status",
        "attempts",
        "last_error",
        "message_key",
        "headers",
      ]
    ) {
      assert.match(statements, new RegExp(`\\b${column} `));
    }
    for (const wrong of ["a;b", "", "1a", "a b", "x".repeat(51), 'a"']) {
      const refused = (error: BabelQueueError): boolean => error.code === "invalid_option";
      assert.throws(() => outboxSchema(dialect, { table: wrong }), refused);
      if (wrong.length < 50) assert.throws(() => outboxSchema(dialect, { schema: wrong }), refused);
    }
  }
});

test("a store without a client writes, and says that it cannot read", async () => {
  await assert.rejects(postgresStore().claim(1, 1), /created without a database client/);
  assert.throws(() => postgresStore(undefined, { keepMs: 1 } as never), /option 'keepMs'/);
  assert.throws(() => postgresStore({}), /not a postgres client/);
});
