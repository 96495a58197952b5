/**
 * Tests that a client honours or refuses a _mark_, the schema keyword `x-gdpr-sensitive`
 * (`runtime/api/marks.ts`, `gdpr/refusals.ts`, `gdpr/hidden_fields.ts`).
 *
 * A _hidden_ field is one that a schema neither declares nor passes on to the handler.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory, type Plugin, type Transport } from "@bq/core";
import { BabelPublisher } from "@bq/core/edge";
import { AesGcmCipher, allowUnencrypted, gdpr } from "@bq/core/gdpr";
import { otel } from "@bq/core/otel";
import { jsonSchemaOf, mapProvider, schema } from "@bq/core/schema";
import type { StandardSchema } from "@bq/core/types";
import { receiveMessages } from "@bq/core/webhook";
import {
  InMemorySpanExporter,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { toStandardJsonSchema } from "@valibot/to-json-schema";
import assert from "node:assert/strict";
import * as v from "valibot";
import { z } from "zod";
import { bytes, text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:created";
const MARK = { "x-gdpr-sensitive": true };
const EMAIL = "ada@example.com";
const cipher = new AesGcmCipher(new Uint8Array(32));
const marked = z.string().meta(MARK);
const Person = z.object({ id: z.int(), email: marked });
const User = defineMessage(URN, Person);
const ADA = { id: 7, email: EMAIL };
const REGISTRY = mapProvider({ [URN]: { type: "object", properties: { email: MARK } } });
const NO_PLUGIN = { code: "invalid_option", message: /no gdpr\(\) plugin.*allowUnencrypted/ };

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

const queuedData = (bq: BabelQueue): Promise<Record<string, unknown>[]> =>
  Array.fromAsync(bq.peek(), ({ body }) => JSON.parse(text(body)).data);

const MARKED_SCHEMAS: Readonly<Record<string, StandardSchema>> = {
  "a zod schema": Person,
  "a zod schema with a date": Person.extend({ at: z.coerce.date().optional() }),
  "the end of a zod pipe": z.object({ email: z.string().pipe(marked) }),
  "a valibot schema without a converter": v.object({ email: v.pipe(v.string(), v.metadata(MARK)) }),
};

for (const [what, shape] of Object.entries(MARKED_SCHEMAS)) {
  test(`without gdpr(), publish() rejects a mark in ${what}`, () =>
    withClient([], async (bq) => {
      await assert.rejects(bq.publish(defineMessage(URN, shape), ADA), NO_PLUGIN);
      assert.deepEqual(await queuedData(bq), []);
    }));
}

test("without gdpr(), publish() rejects a mark in the provider of schema()", async () => {
  const ownProvider = { schemaFor: (urn: string) => Promise.resolve(REGISTRY.schemaFor(urn)) };
  for (const provider of [REGISTRY, ownProvider]) {
    await withClient([schema(provider)], (bq) => assert.rejects(bq.publish(URN, ADA), NO_PLUGIN));
  }
});

test("without gdpr(), run() and consume() reject before they take a marked message", () =>
  withClient([], async (bq) => {
    await bq.publish(URN, ADA);
    bq.handle(User, () => {});
    await assert.rejects(bq.run(), NO_PLUGIN);
    await assert.rejects(bq.consume({ waitMs: 0 }), NO_PLUGIN);
    assert.deepEqual(await queuedData(bq), [ADA]);
  }));

test("without gdpr(), a running client refuses a marked handler only on a queue that it consumes", () =>
  withClient([], async (bq) => {
    const running = bq.handle("urn:babel:mail:send", () => {}).run();
    assert.throws(() => bq.handle(User, () => {}), NO_PLUGIN);
    bq.handle(User, () => {}, { queue: "users" });
    await bq.stop();
    await running;
  }));

test("memory() needs no gdpr() for a marked message, unless the message is pushed", () =>
  withClient([], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(User, (user) => void seen.push(user));
    await bq.publish(User, ADA);
    await bq.consume({ waitMs: 0 });
    const body = bytes(JSON.stringify({ job: URN, data: ADA }));
    await assert.rejects(receiveMessages(bq, [{ body }]), NO_PLUGIN);
    assert.deepEqual(seen, [ADA]);
  }, memory()));

test("a worker asks its provider nothing at the start, and a publish asks it once", async () => {
  let lookups = 0;
  const schemaFor = (urn: string) => {
    lookups++;
    return REGISTRY.schemaFor(urn);
  };
  await withClient([gdpr({ schemas: { schemaFor }, cipher })], async (bq) => {
    await bq.handle(User, () => {}).consume({ waitMs: 0 });
    assert.equal(lookups, 0);
    await bq.publish(User, ADA);
    assert.equal(lookups, 1);
  });
});

test("allowUnencrypted() lets a client publish and handle only the listed messages", () =>
  withClient([allowUnencrypted([User])], async (bq) => {
    const seen: unknown[] = [];
    await bq.publish(User, ADA);
    await bq.handle(User, (user) => void seen.push(user)).consume({ waitMs: 0 });
    assert.deepEqual(seen, [ADA]);
    await assert.rejects(bq.publish(defineMessage("urn:babel:other", Person), ADA), NO_PLUGIN);
  }));

test("BabelPublisher rejects a marked message until it has allowUnencrypted()", async () => {
  const publisher = new BabelPublisher(broker());
  await assert.rejects(publisher.publish(User, ADA), NO_PLUGIN);
  await publisher.use(allowUnencrypted([URN])).publish(User, ADA);
  await publisher.close();
});

test("allowUnencrypted() permits a hidden field, while gdpr() still encrypts the marked one", () =>
  withClient([gdpr({ schemas: [User], cipher }), allowUnencrypted([URN])], async (bq) => {
    const row = { ...ADA, plan: "free" };
    await bq.publish(User, row);
    const [sent] = await queuedData(bq);
    assert.equal(sent!["plan"], "free");
    assert.equal(text(await cipher.decrypt(sent!["email"] as string)), JSON.stringify(EMAIL));
  }));

test("allowUnencrypted() throws for anything but a list of definitions and URNs", () => {
  for (const messages of [undefined, URN, [Person], [""], [`${URN} `]]) {
    assert.throws(() => allowUnencrypted(messages as never), { code: "invalid_option" });
  }
});

for (const encrypt of [true, false]) {
  test(`with 'encrypt: ${encrypt}', publish() rejects a mark that only the definition has, until a second plugin has it`, () =>
    withClient([gdpr({ schemas: mapProvider({ [URN]: {} }), cipher, encrypt })], async (bq) => {
      await assert.rejects(bq.publish(User, ADA), { message: /definition marks 'email'/ });
      bq.use(gdpr({ schemas: REGISTRY, cipher, encrypt: false }));
      await bq.publish(User, ADA);
      assert.deepEqual(await queuedData(bq), [ADA]);
    }));
}

const ROW = { ...ADA, backup: "ada@example.org" };
const renameMail = ({ mail, ...rest }: { mail: string }) => ({ ...rest, email: mail });
const HIDDEN_FIELDS: readonly {
  what: string;
  shape: StandardSchema;
  data: object;
  path: string;
}[] = [
  { what: "a row's other column", shape: Person, data: ROW, path: "backup" },
  {
    what: "a field in a list",
    shape: z.object({ all: z.array(Person) }),
    data: { all: [ADA, ROW] },
    path: "all[1].backup",
  },
  {
    what: "a field from toJSON()",
    shape: Person,
    data: { ...ADA, toJSON: () => ROW },
    path: "backup",
  },
  { what: "an omitted field", shape: Person.omit({ email: true }), data: ADA, path: "email" },
  {
    what: "a renamed field",
    shape: z.preprocess(renameMail, Person),
    data: { id: 7, mail: EMAIL },
    path: "mail",
  },
  {
    what: "a field that an async schema strips",
    shape: Person.refine(() => Promise.resolve(true)),
    data: ROW,
    path: "backup",
  },
  {
    what: "a field that valibot strips",
    shape: toStandardJsonSchema(v.object({ id: v.number() })),
    data: ADA,
    path: "email",
  },
];

for (const { what, shape, data, path } of HIDDEN_FIELDS) {
  test(`with gdpr(), publish() rejects ${what}, and names it without its value`, async () => {
    const message = defineMessage(URN, shape);
    await withClient([gdpr({ schemas: [message], cipher })], async (bq) => {
      const error = await bq.publish(message, data).catch((thrown) => thrown);
      assert.equal(error.code, "invalid_data");
      assert.ok(error.message.includes(`'${path}' would be sent unencrypted`), error.message);
      assert.doesNotMatch(error.message, /ada@/);
      assert.deepEqual(await queuedData(bq), []);
    });
  });
}

test("publish() rejects a hidden field that the caller deletes right after the call", () =>
  withClient([gdpr({ schemas: [User], cipher })], async (bq) => {
    const row: typeof ADA & { backup?: string } = { ...ROW };
    const published = bq.publish(User, row);
    delete row.backup;
    await assert.rejects(published, { code: "invalid_data" });
  }));

const dropAll = (): object => ({});
const INTENDED_FIELDS: Readonly<Record<string, z.ZodType>> = {
  "a loose object": z.looseObject({}),
  "a record that a transform drops": z.record(z.string(), z.int()).transform(dropAll),
  "an unknown value that a transform drops": z.unknown().transform(dropAll),
  "a declared field that a transform drops": z.object({ a: z.int() }).transform(dropAll),
  "an encrypted object": z.object({}).check(z.meta(MARK)),
};

for (const [what, field] of Object.entries(INTENDED_FIELDS)) {
  test(`with gdpr(), publish() accepts the contents of ${what}`, async () => {
    const message = defineMessage(URN, z.object({ field }));
    await withClient([gdpr({ schemas: [message], cipher })], async (bq) => {
      await bq.publish(message, { field: { a: 1 } });
      assert.equal((await queuedData(bq)).length, 1);
    });
  });
}

test("an encrypted message keeps the meta that it had at the call", () =>
  withClient([gdpr({ schemas: [User], cipher })], async (bq) => {
    const shop = { tenant: 1 };
    const published = bq.publish(User, ADA, { meta: { shop } });
    shop.tenant = 2;
    await published;
    const shops = await Array.fromAsync(bq.peek(), ({ body }) => JSON.parse(text(body)).meta.shop);
    assert.deepEqual(shops, [{ tenant: 1 }]);
  }));

test("a span records a redacted error, while an outer middleware catches the original", async () => {
  const exporter = new InMemorySpanExporter();
  const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
  const failure = new Error(`duplicate key ${EMAIL}`);
  let caught: unknown;
  await withClient([
    { name: "outer", handle: (_ctx, next) => next().catch((error) => caught = error) },
    otel({ tracer: provider.getTracer("test") }),
    { name: "commit", handle: (_ctx, next) => next().then(() => Promise.reject(failure)) },
    gdpr({ schemas: [User], cipher }),
  ], async (bq) => {
    await bq.publish(User, ADA);
    await bq.handle(User, () => {}).consume({ waitMs: 0 });
  });
  await provider.forceFlush();
  const failedSpan = exporter.getFinishedSpans().find(({ status }) => status.message);
  await provider.shutdown();
  assert.equal(failedSpan?.status.message, "duplicate key [redacted]");
  assert.doesNotMatch(JSON.stringify(failedSpan.events), /ada@/);
  assert.equal(caught, failure);
});

test("gdpr() follows the references of models that are too large to export", async () => {
  const names = [..."abcdefgh"];
  const models: Record<string, z.ZodType> = {};
  for (const name of names) {
    const relations = names.map((other) => [other, z.lazy(() => models[other]!).optional()]);
    models[name] = z.object({ email: marked.optional(), ...Object.fromEntries(relations) });
  }
  const Changed = defineMessage(URN, z.object({ a: models["a"]! }));
  assert.throws(() => jsonSchemaOf(Changed), { code: "unsupported", message: /flat schema/ });
  await withClient([gdpr({ schemas: [Changed], cipher, onWarning: () => {} })], async (bq) => {
    const data = { a: { h: { c: { a: { email: EMAIL } } } } };
    const seen: unknown[] = [];
    await bq.publish(Changed, data);
    assert.doesNotMatch(JSON.stringify(await queuedData(bq)), /ada@/);
    await bq.handle(Changed, (models) => void seen.push(models)).consume({ waitMs: 0 });
    assert.deepEqual(seen, [data]);
  });
}, { timeoutMs: 120_000 });

test("gdpr() warns of at most 50 marks of one URN that other SDKs cannot find", async () => {
  const fields = Array.from({ length: 60 }, (_, index) => [`f${index}`, { anyOf: [{ ...MARK }] }]);
  const schemas = mapProvider({ [URN]: { properties: Object.fromEntries(fields) } });
  let warnings = 0;
  await withClient([gdpr({ schemas, cipher, onWarning: () => void warnings++ })], async (bq) => {
    await bq.publish(URN, {});
  });
  assert.equal(warnings, 50);
});

test("a client that only decrypts asks its provider nothing for an unmarked publish", () => {
  const schemas = { schemaFor: () => Promise.reject(new Error("the registry is down")) };
  return withClient([gdpr({ schemas, cipher, encrypt: false })], async (bq) => {
    await bq.publish(defineMessage(URN, z.object({ id: z.int() })), { id: 7 });
    assert.deepEqual(await queuedData(bq), [{ id: 7 }]);
  });
});

test("a marked valibot schema without a converter needs a mark in gdpr()", async () => {
  const email = v.pipe(v.string(), v.metadata(MARK));
  const BareUser = defineMessage(URN, v.object({ id: v.number(), email }));
  const unmarked = mapProvider({ [URN]: { type: "object" } });
  const handled: unknown[] = [];
  await withClient([gdpr({ schemas: unmarked, cipher })], async (bq) => {
    await assert.rejects(bq.publish(BareUser, ADA), /no schema of gdpr\(\) marks any/);
    await bq.publish(URN, { id: 7, email: "ciphertext" });
    bq.handle(BareUser, (user) => void handled.push(user));
    await bq.consume();
  });
  await withClient([gdpr({ schemas: REGISTRY, cipher })], async (bq) => {
    await bq.publish(BareUser, ADA);
    bq.handle(BareUser, (user) => void handled.push(user));
    await bq.consume();
  });
  assert.deepEqual(handled, [ADA]);
});
