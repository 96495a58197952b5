/**
 * Tests marks that are not in the definition passed to a call (`runtime/api/marks.ts`,
 * `gdpr/refusals.ts`, `gdpr/registry_marks.ts`), and the limits of the exemption for `memory()`.
 *
 * A _mark_ is the schema keyword `x-gdpr-sensitive`. The _registry_ is the provider of the `schema`
 * plugin. `WIDE` marks `email` and `phone`, and `NARROW` marks only `email`.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory, type Plugin, type Transport } from "@bq/core";
import { memoryCompanion, sqlCompanion } from "@bq/core/companion";
import { AesGcmCipher, allowUnencrypted, gdpr } from "@bq/core/gdpr";
import { InMemoryOutboxStore, Outbox, sqliteStore } from "@bq/core/outbox";
import { mapProvider, schema, type SchemaProvider } from "@bq/core/schema";
import { sqliteExecutor } from "@bq/core/sql";
import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { z } from "zod";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:created";
const MARK = { "x-gdpr-sensitive": true };
const ADA = { email: "ada@example.com", phone: "+44 20 7946 0000" };
const WIDE = mapProvider({ [URN]: { properties: { email: MARK, phone: MARK } } });
const NARROW = mapProvider({ [URN]: { properties: { email: MARK } } });
const PHONE_ONLY = mapProvider({ [URN]: { properties: { phone: MARK } } });
const marked = z.string().meta(MARK);
const User = defineMessage(URN, z.object({ email: marked, phone: marked }));
const NO_PLUGIN = { code: "invalid_option", message: /no gdpr\(\) plugin.*allowUnencrypted/ };

const cipher = new AesGcmCipher(new Uint8Array(32));
const encrypting = (schemas: SchemaProvider): Plugin => gdpr({ schemas, cipher });
const decrypting = (schemas: SchemaProvider): Plugin =>
  gdpr({ schemas, cipher, encrypt: false, acceptClear: true });

/** Returns a provider whose URNs a client cannot know at its start. */
function remote(provider: SchemaProvider, onCall: () => void = () => {}): SchemaProvider {
  return {
    schemaFor(urn) {
      onCall();
      return Promise.resolve(provider.schemaFor(urn));
    },
  };
}

/** Returns an in-process transport that a client treats like a real broker. */
const broker = (): Transport => Object.create(memory(), { name: { value: "broker" } });

async function withClient(
  plugins: readonly Plugin[],
  work: (bq: BabelQueue) => Promise<void>,
  transport: Transport = broker(),
): Promise<void> {
  const bq = new BabelQueue(transport, { maxAttempts: 1, onEvent: () => {} });
  for (const plugin of plugins) bq.use(plugin);
  await work(bq).finally(() => bq.close());
}

/** Queues `ADA` as a producer sends it that encrypts both fields. */
function queueEncrypted(target: BabelQueue): Promise<void> {
  return withClient([encrypting(WIDE)], async (producer) => {
    await producer.publish(URN, ADA);
    for await (const { body } of producer.peek()) await target.publishRaw("default", body);
  });
}

/** Consumes the default queue with a handler by URN. Returns its data and the dead letters' errors. */
async function consumeByUrn(bq: BabelQueue): Promise<{ handled: unknown[]; errors: string[] }> {
  const handled: unknown[] = [];
  bq.handle(URN, (data) => void handled.push(data), { queue: "default" });
  await bq.consume({ waitMs: 0 });
  const errors = await Array.fromAsync(bq.peek("default.dlq"), ({ body }) => {
    const { exception, error } = JSON.parse(text(body)).dead_letter;
    return `${exception}: ${error}`;
  });
  return { handled, errors };
}

const UNCOVERED = [
  { what: "a fixed registry", plugins: () => [schema(WIDE), encrypting(NARROW)] },
  { what: "a list of definitions", plugins: () => [schema([User]), encrypting(NARROW)] },
  { what: "a remote registry", plugins: () => [schema(remote(WIDE)), encrypting(remote(NARROW))] },
  { what: "a registry after gdpr()", plugins: () => [encrypting(NARROW), schema(remote(WIDE))] },
  { what: "the registry of a rollout", plugins: () => [schema(WIDE), decrypting(NARROW)] },
  {
    what: "the first of two registries",
    plugins: () => [schema(WIDE), schema(NARROW), encrypting(NARROW)],
  },
];

for (const { what, plugins } of UNCOVERED) {
  test(`publish() rejects a field that is marked only in ${what}`, () =>
    withClient(plugins(), async (bq) => {
      const message = /schema\(\) marks 'phone' for encryption, but no schema of gdpr\(\) does/;
      await assert.rejects(bq.publish(URN, ADA), { code: "invalid_option", message });
      assert.equal((await bq.size()).ready, 0);
    }));

  test(`a delivery fails if a field is marked only in ${what}`, () =>
    withClient(plugins(), async (bq) => {
      await queueEncrypted(bq);
      const { handled, errors } = await consumeByUrn(bq);
      assert.deepEqual(handled, []);
      assert.match(errors.join(), /^DecryptError: .*schema\(\) marks 'phone'/);
    }));
}

const ACCEPTED = [
  { what: "gdpr() has the same schemas", plugins: [schema(WIDE), encrypting(WIDE)] },
  { what: "gdpr() marks more fields", plugins: [schema(NARROW), encrypting(WIDE)] },
  {
    what: "a second gdpr() has the new mark",
    plugins: [schema(WIDE), encrypting(NARROW), decrypting(PHONE_ONLY)],
  },
  {
    what: "the message is in allowUnencrypted()",
    plugins: [schema(WIDE), encrypting(NARROW), allowUnencrypted([URN])],
  },
  {
    what: "the uncovered field is absent",
    plugins: [schema(WIDE), encrypting(NARROW)],
    data: { email: ADA.email },
  },
];

for (const { what, plugins, data = ADA } of ACCEPTED) {
  test(`a message with marks in the registry is published and handled if ${what}`, () =>
    withClient(plugins, async (bq) => {
      await bq.publish(URN, data);
      assert.deepEqual(await consumeByUrn(bq), { handled: [data], errors: [] });
    }));
}

test("comparing the marks of schema() and gdpr() makes no further call to a provider", () => {
  const calls = { registry: 0, gdpr: 0 };
  const plugins = [
    schema(remote(NARROW, () => calls.registry++)),
    encrypting(remote(WIDE, () => calls.gdpr++)),
  ];
  return withClient(plugins, async (bq) => {
    await bq.publish(URN, ADA);
    await consumeByUrn(bq);
    // Each plugin asks once for the publish, and once for the delivery.
    assert.deepEqual(calls, { registry: 2, gdpr: 2 });
  });
});

const UNKNOWN_AT_START = [
  { what: "no gdpr()", plugins: [], error: /^DecryptError: .*no gdpr\(\) plugin/ },
  {
    what: "a gdpr() whose remote provider does not have the URN",
    plugins: [encrypting(remote(mapProvider({})))],
    error: /^DecryptError: .*schema\(\) marks 'email'/,
  },
];

for (const { what, plugins, error } of UNKNOWN_AT_START) {
  test(`a delivery fails if a remote registry has a mark and the worker has ${what}`, () =>
    withClient([schema(remote(WIDE)), ...plugins], async (bq) => {
      await queueEncrypted(bq);
      const { handled, errors } = await consumeByUrn(bq);
      assert.deepEqual(handled, []);
      assert.match(errors.join(), error);
    }));
}

test("on memory(), a mark in a remote registry needs no plugin", () =>
  withClient([schema(remote(WIDE))], async (bq) => {
    await bq.publish(URN, ADA);
    assert.deepEqual(await consumeByUrn(bq), { handled: [ADA], errors: [] });
  }, memory()));

const PUBLISHES_BY_URN = [
  { what: "there is no gdpr()", plugins: [], message: NO_PLUGIN.message },
  { what: "there is only schema()", plugins: [schema([])], message: NO_PLUGIN.message },
  { what: "gdpr() marks fewer fields", plugins: [encrypting(NARROW)], message: /marks 'phone'/ },
  {
    what: "the remote provider of gdpr() does not have the URN",
    plugins: [encrypting(remote(mapProvider({})))],
    message: /gdpr\(\) has no schema for this URN/,
  },
];

for (const { what, plugins, message } of PUBLISHES_BY_URN) {
  test(`a publish by URN rejects if a handler's definition has marks and ${what}`, () =>
    withClient(plugins, async (bq) => {
      bq.handle(User, () => {}, { queue: "users" });
      await assert.rejects(bq.publish(URN, ADA), { code: "invalid_option", message });
      assert.equal((await bq.size()).ready, 0);

      bq.use(allowUnencrypted([URN]));
      await bq.publish(URN, ADA);
      assert.equal((await bq.size()).ready, 1);
    }));
}

test("a publish by URN is not validated against a handler's definition", () =>
  withClient([encrypting(WIDE)], async (bq) => {
    bq.handle(User, () => {});
    await bq.publish(URN, { undeclared: 1 });
    assert.equal((await bq.size()).ready, 1);
  }));

test("without gdpr(), consume() rejects a handler by URN if another queue's definition has marks", () =>
  withClient([], async (bq) => {
    bq.handle(User, () => {}, { queue: "users" });
    await assert.rejects(consumeByUrn(bq), NO_PLUGIN);
  }));

test("a delivery by URN fails if only another queue's definition marks a field", () =>
  withClient([encrypting(NARROW)], async (bq) => {
    bq.handle(User, () => {}, { queue: "users" });
    await queueEncrypted(bq);
    const { handled, errors } = await consumeByUrn(bq);
    assert.deepEqual(handled, []);
    assert.match(errors.join(), /^DecryptError: .*definition marks 'phone'/);
  }));

test("on memory() without gdpr(), an outbox in a database rejects a marked message", () =>
  withClient([], async (bq) => {
    const database = new DatabaseSync(":memory:");
    const store = sqliteStore(database);
    await store.migrate();
    const outbox = new Outbox(bq, store);
    const countRows = (): number =>
      database.prepare("SELECT * FROM babelqueue_outbox").all().length;
    try {
      await assert.rejects(outbox.publish(database, User, ADA), NO_PLUGIN);
      await assert.rejects(outbox.statement(User, ADA), NO_PLUGIN);
      bq.handle(User, () => {});
      await assert.rejects(outbox.publish(database, URN, ADA), NO_PLUGIN);
      assert.equal(countRows(), 0);

      bq.use(allowUnencrypted([User]));
      await outbox.publish(database, User, ADA);
      assert.equal(countRows(), 1);
    } finally {
      database.close();
    }
  }, memory()));

test("on memory() without gdpr(), an outbox in memory accepts a marked message", () =>
  withClient([], async (bq) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, User, ADA);
    assert.equal(store.pendingCount(), 1);
  }, memory()));

const DELAYED = { delayMs: 60_000, cancelable: true };

/** Runs `work` with a client on `memory()` whose companion is in a SQLite database. */
async function withSqlCompanion(work: (bq: BabelQueue) => Promise<void>): Promise<void> {
  const database = new DatabaseSync(":memory:");
  const bq = new BabelQueue(memory(), { companion: sqlCompanion(sqliteExecutor(database)) });
  try {
    await work(bq);
  } finally {
    await bq.close();
    database.close();
  }
}

test("on memory() without gdpr(), a client with a SQL companion rejects a marked message", () =>
  withSqlCompanion(async (bq) => {
    await assert.rejects(bq.publish(User, ADA, DELAYED), NO_PLUGIN);
    await assert.rejects(bq.schedule("greet", { everyMs: 60_000 }, User, ADA), NO_PLUGIN);
    assert.equal((await bq.size()).delayed, 0);

    bq.use(allowUnencrypted([User]));
    await bq.publish(User, ADA, DELAYED);
    assert.equal((await bq.size()).delayed, 1);
  }));

test("on memory() without gdpr(), a client with a SQL companion rejects a marked handler", () =>
  withSqlCompanion(async (bq) => {
    bq.handle(User, () => {});
    await assert.rejects(bq.consume(), NO_PLUGIN);
  }));

const MEMORY_COMPANIONS = [
  { what: "memoryCompanion()", companion: memoryCompanion() },
  { what: "companion: true", companion: true },
];

for (const { what, companion } of MEMORY_COMPANIONS) {
  test(`on memory() without gdpr(), a client with ${what} accepts a marked message`, async () => {
    const bq = new BabelQueue(memory(), { companion });
    try {
      bq.handle(User, () => {});
      await bq.publish(User, ADA);
      assert.equal((await bq.consume()).handled, 1);
    } finally {
      await bq.close();
    }
  });
}
