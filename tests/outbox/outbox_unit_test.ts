/**
 * Tests `Outbox` (`outbox/outbox.ts`), the relay on a minimal store (`outbox/contract_store.ts`),
 * and the validation of outbox options.
 *
 * A _contract store_ has only the methods that the wire contract requires of every SDK. It has no
 * leases, so the relay tracks leases, backoff and _parked_ (no longer tried) rows in memory.
 * `InMemoryOutboxStore` is such a store, and numbers its rows `ob-1`, `ob-2` and so on.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, defineMessage, type Envelope, memory } from "../../mod.ts";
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
import { bodyText, text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, scriptedTransport, URN } from "./fixture.ts";

test("Outbox.publish() runs plugins, and writes the same message that bq.publish() sends", async () => {
  const sent: Outgoing[] = [];
  const bq = new BabelQueue(
    scriptedTransport((message) => {
      sent.push(message);
      return "confirmed";
    }),
    { queue: "orders" },
  );
  const idsSeenByPlugin: string[] = [];
  bq.use({
    name: "changes",
    publish: (message, next) => {
      idsSeenByPlugin.push(message.messageId);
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
  assert.deepEqual(idsSeenByPlugin, ids);
  assert.equal(sent.length, 1);

  // The two messages may differ only in id, creation time and remaining delay.
  await new OutboxRelay(bq, store).flush();
  const [direct, relayed] = sent.map(({ body, canonical, delayMs, ...sendOptions }) => {
    const { meta, ...envelope } = EnvelopeCodec.decode(body) as unknown as Envelope;
    const { id, created_at, ...otherMeta } = meta;
    assert.ok(created_at > 0, `created_at is ${created_at}`);
    assert.notEqual(canonical, null);
    return { id, otherMeta, envelope, sendOptions, isDelayed: (delayMs ?? 0) > 0 };
  });
  assert.deepEqual([direct?.id, relayed?.id], ids);
  assert.deepEqual({ ...relayed, id: "" }, { ...direct, id: "" });
  await bq.close();
});

const AlwaysInvalid = defineMessage(URN, {
  "~standard": {
    version: 1,
    vendor: "test",
    validate: (value) => ({ issues: [{ message: `no order: ${JSON.stringify(value)}` }] }),
  },
});

const INVALID_PUBLISHES = [
  { what: "data that fails its schema", message: AlwaysInvalid, data: {}, code: "invalid_payload" },
  { what: "a blank URN", message: " ", data: {}, code: "invalid_envelope" },
  { what: "NaN in the data", message: URN, data: { a: NaN }, code: "invalid_data" },
  {
    what: "an empty queue name",
    message: URN,
    data: {},
    options: { queue: "" },
    code: "invalid_option",
  },
];

for (const { what, message, data, options, code } of INVALID_PUBLISHES) {
  test(`Outbox.publish() rejects ${what}, and writes no row`, async () => {
    const bq = new BabelQueue(memory(), { queue: "orders" });
    const store = new InMemoryOutboxStore();
    await assert.rejects(new Outbox(bq, store).publish(null, message, data, options), { code });
    assert.equal(store.pendingCount(), 0);
    await bq.close();
  });
}

test("Outbox.publish() rejects with a plugin's error, and writes no row", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders" });
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  bq.use({ name: "no", publish: () => Promise.reject(new Error("the plugin says no")) });
  await assert.rejects(outbox.publish(null, URN, {}), /the plugin says no/);
  assert.equal(store.pendingCount(), 0);
  await bq.close();
});

test("Outbox.publish() rejects with the database's own error if the save fails", async () => {
  const diskFull = new Error("the disk is full");
  const bq = new BabelQueue(memory());
  const outbox = new Outbox(bq, { save: () => Promise.reject(diskFull) });
  await assert.rejects(outbox.publish(null, URN, {}), (error) => error === diskFull);
  await bq.close();
});

test("new Outbox() throws for a store without save()", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders" });
  assert.throws(() => new Outbox(bq, {} as never), { code: "invalid_option" });
  await bq.close();
});

// Contract: C223, C233.
test("Outbox.write() saves an envelope unchanged, for its meta.queue or else for 'default'", async () => {
  const bq = new BabelQueue(memory());
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  const withQueue = EnvelopeCodec.make(URN, { n: 1 }, { queue: "mail" });
  const { queue: _, ...meta } = EnvelopeCodec.make(URN, {}).meta;
  const withoutQueue = { ...EnvelopeCodec.make(URN, {}), meta: meta as typeof withQueue.meta };
  assert.equal(await outbox.write(null, withQueue), "ob-1");
  assert.equal(await outbox.write(null, withoutQueue, { key: "k" }), "ob-2");
  const rows = await store.fetchUnpublished(9);
  assert.deepEqual(rows.map(({ queue, key, body }) => ({ queue, key, body })), [
    { queue: "mail", key: undefined, body: EnvelopeCodec.encode(withQueue) },
    { queue: "default", key: "k", body: EnvelopeCodec.encode(withoutQueue) },
  ]);
  await bq.close();
});

// Contract: C221, C222, C226, C228.
test("OutboxRelay retries and then parks a contract store's refused row, which blocks only its key", async () => {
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
    markPublished(ids: string[]): Promise<void> {
      calls.push(`published ${ids}`);
      return rows.markPublished(ids);
    },
    markFailed(id: string, error: string): Promise<void> {
      calls.push(`failed ${id}`);
      return rows.markFailed(id, error);
    },
  };
  const outbox = new Outbox(bq, store);
  for (let n = 1; n <= 4; n++) await outbox.publish(null, URN, { n });
  const relay = new OutboxRelay(bq, store, { maxAttempts: 2, backoffStepMs: 1, backoffCapMs: 1 });

  // Row 1 is refused, and blocks rows 2 and 3, which share its key.
  assert.deepEqual(await relay.flush(), { published: 1, failed: 1, attempted: 2 });
  assert.deepEqual(calls, ["published ob-4", "failed ob-1"]);

  // After its backoff, row 1 fails its last attempt.
  await clock.advance(1);
  assert.deepEqual(await relay.flush(), { published: 0, failed: 1, attempted: 1 });
  assert.equal(rows.attemptsOf("ob-1"), 2);
  assert.equal(rows.lastErrorOf("ob-1"), "BabelQueueError: Cannot publish to 'orders': refused");
  assert.equal(rows.pendingCount(), 3);

  // The store still lists the parked row as pending, but this relay no longer tries it.
  assert.deepEqual(await relay.flush(), { published: 0, failed: 0, attempted: 0 });
  await bq.close();
});

test("OutboxRelay publishes a row again when a contract store failed to mark it (C230)", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock });
  const store = new InMemoryOutboxStore();
  await new Outbox(bq, store).publish(null, URN, {});
  const relay = new OutboxRelay(bq, store);
  const { markPublished } = store;
  store.markPublished = () => Promise.reject(new Error("the database is down"));
  await assert.rejects(relay.flush(), /the database is down/);

  // The database recovers, and the default lease of 60 s expires.
  store.markPublished = markPublished;
  await clock.advance(60_000);
  assert.equal((await relay.flush()).published, 1);
  assert.equal(store.pendingCount(), 0);
  await bq.close();
});

test("OutboxRelay finds a row that follows a blocked key's rows in a contract store (C236)", async () => {
  const bq = new BabelQueue(memory(), { onEvent() {} });
  const store = new InMemoryOutboxStore();
  // Ignore the `firstOfKey` option, as another SDK's store would.
  const fetch = store.fetchUnpublished.bind(store);
  store.fetchUnpublished = (limit) => fetch(limit);
  await store.save("no JSON", "orders", { key: "a" });
  for (const key of "aaaaaaaaab") await store.save("{}", "orders", { key });
  const relay = new OutboxRelay(bq, store, { batchSize: 2 });
  assert.equal((await relay.flush()).failed, 1);
  // Only key "b" is published. The invalid row and the nine later rows of key "a" remain.
  assert.equal((await relay.drain()).published, 1);
  assert.equal(store.pendingCount(), 10);
  await bq.close();
});

test("OutboxRelay publishes every row of a contract store that returns each row only once (C225)", async () => {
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
  // Reencoding this JSON would change its spaces, large integer, key order and escape.
  const body = '{ "n": 9007199254740993, "2": "\\/" }';
  for (let n = 0; n < 3; n++) await store.save(body, "orders");
  await new OutboxRelay(bq, store, { batchSize: 1 }).drain(2);
  assert.deepEqual(await Array.fromAsync(bq.peek("orders"), bodyText), [body, body]);
  await bq.close();
});

test("InMemoryOutboxStore.markFailed() ignores an unknown id", async () => {
  const store = new InMemoryOutboxStore();
  const id = await store.save("{}", "orders");

  await store.markFailed("ob-99", "refused");

  assert.equal(store.attemptsOf("ob-99"), 0);
  assert.equal(store.lastErrorOf("ob-99"), "");
  assert.deepEqual(await store.fetchUnpublished(10), [
    { id, body: "{}", queue: "orders", attempts: 0 },
  ]);
});

// Contract: C227.
test("OutboxRelay defaults to batches of 100 rows, and a backoff from 1 s to 5 min", () => {
  const { batchSize, backoffStepMs, backoffCapMs } = resolveRelayOptions({});
  assert.equal(batchSize, 100);
  assert.equal(backoffStepMs, 1_000);
  assert.equal(backoffCapMs, 300_000);
});

const INVALID_RELAY_OPTIONS = [
  { what: "a batchSize of zero", options: { batchSize: 0 } },
  { what: "a leaseMs below twice timeoutMs", options: { leaseMs: 100, timeoutMs: 51 } },
  { what: "a fractional maxAttempts", options: { maxAttempts: 1.5 } },
  { what: "a pollIntervalMs of zero", options: { pollIntervalMs: 0 } },
  { what: "an unknown option", options: { unknown: 1 } },
];

for (const { what, options } of INVALID_RELAY_OPTIONS) {
  test(`new OutboxRelay() throws for ${what}`, async () => {
    const bq = new BabelQueue(memory());
    const store = new InMemoryOutboxStore();
    assert.throws(() => new OutboxRelay(bq, store, options), { code: "invalid_option" });
    await bq.close();
  });
}

test("new OutboxRelay() throws for a store that has no method to read rows", async () => {
  const bq = new BabelQueue(memory());
  assert.throws(
    () => new OutboxRelay(bq, {} as never),
    /no claim\(\) or fetchUnpublished\(\) method/,
  );
  await bq.close();
});

test("OutboxRelay.drain() rejects a negative maxPasses", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(new OutboxRelay(bq, new InMemoryOutboxStore()).drain(-1), /maxPasses/);
  await bq.close();
});

const COLUMNS = ["queue", "body", "status", "attempts", "last_error", "message_key", "headers"];
const INVALID_NAMES = ["a;b", "", "1a", "a b", 'a"'];

// Contract: C234.
for (const dialect of ["postgres", "mysql", "sqlite"] as const) {
  test(`outboxSchema() returns statements that define the outbox columns on ${dialect}`, () => {
    const statements = outboxSchema(dialect, { table: "box", schema: "app" }).join(";\n");
    for (const column of COLUMNS) assert.match(statements, new RegExp(`\\b${column} `));
  });

  test(`outboxSchema() throws for an invalid table or schema name on ${dialect}`, () => {
    const invalidOption = { code: "invalid_option" };
    // A table name is limited to 50 characters, because index names are derived from it.
    for (const table of [...INVALID_NAMES, "x".repeat(51)]) {
      assert.throws(() => outboxSchema(dialect, { table }), invalidOption, `table '${table}'`);
    }
    for (const schema of INVALID_NAMES) {
      assert.throws(() => outboxSchema(dialect, { schema }), invalidOption, `schema '${schema}'`);
    }
  });
}

test("a store without a client can write, but claim() rejects and says why", async () => {
  const store = postgresStore();
  const statements: string[] = [];
  const transaction = {
    unsafe(sql: string) {
      statements.push(sql);
      return Promise.resolve([{ id: "1" }]);
    },
  };
  await store.save("{}", "orders", {}, transaction);
  assert.match(statements.join(), /INSERT INTO babelqueue_outbox/);

  await assert.rejects(store.claim(1, 1), /created without a database client/);
});

test("postgresStore() throws for an unknown option", () => {
  assert.throws(() => postgresStore(undefined, { keepMs: 1 } as never), /option 'keepMs'/);
});

test("postgresStore() throws for an object that is not a database client", () => {
  assert.throws(() => postgresStore({}), /not a postgres client/);
});
