/**
 * Tests the `gdpr` plugin (`gdpr/plugin.ts`): handlers and validators see plaintext, while queues
 * hold only ciphertext.
 *
 * A field is _marked_ if its schema has `x-gdpr-sensitive`. _Clear_ means unencrypted. `CANARY` is
 * a personal value that the tests search for. Contract: C264, C266–C270.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  type BabelQueueEvent,
  defineMessage,
  EnvelopeCodec,
  memory,
  type Plugin,
} from "@bq/core";
import { bytes, text } from "../fixtures/bytes.ts";
import { AesGcmCipher, gdpr, keyRing } from "../../gdpr/mod.ts";
import { mapProvider, schema } from "../../features/schema/mod.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:created";
const CANARY = "canary-51f7";
const schemas = mapProvider({
  [URN]: {
    type: "object",
    required: ["email"],
    properties: {
      email: { type: "string", "x-gdpr-sensitive": "contact" },
      age: { type: "integer", "x-gdpr-sensitive": true },
    },
  },
});
const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));

async function peekBodies(bq: BabelQueue, queue: string): Promise<string[]> {
  const bodies: string[] = [];
  for await (const { body } of bq.peek(queue)) bodies.push(text(body));
  return bodies;
}

function assertNoCanary(output: string): void {
  assert.ok(!output.includes(CANARY), `the plaintext leaked: ${output}`);
}

/** Returns the body of a message whose `email` is `CANARY`, encrypted by another client. */
async function bodyEncryptedWith(key: Uint8Array): Promise<Uint8Array> {
  const writer = new BabelQueue(memory(), { queue: "users" });
  writer.use(gdpr({ schemas, cipher: new AesGcmCipher(key) }));
  await writer.publish(URN, { email: CANARY });
  const [body] = await peekBodies(writer, "users");
  await writer.close();
  return bytes(body!);
}

/** Encodes a message without encrypting anything. */
function rawBody(data: object, urn = URN): Uint8Array {
  return bytes(EnvelopeCodec.encode(EnvelopeCodec.make(urn, data)));
}

/** Runs `work` with a client that records its events, and dead-letters after two attempts. */
async function withClient(
  plugins: readonly Plugin[],
  work: (bq: BabelQueue, events: BabelQueueEvent[]) => Promise<void>,
): Promise<void> {
  const events: BabelQueueEvent[] = [];
  const bq = new BabelQueue(memory(), {
    queue: "users",
    deadLetter: true,
    maxAttempts: 2,
    onEvent: (event) => void events.push(event),
  });
  for (const plugin of plugins) bq.use(plugin);
  try {
    await work(bq, events);
  } finally {
    await bq.close();
  }
}

test("marked fields are encrypted on the queue and in ctx.envelope, but decrypted for the handler", async () => {
  await withClient([schema(schemas), gdpr({ schemas, cipher })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data, ctx) => {
      seen.push({ data, ageTypeInEnvelope: typeof ctx.envelope.data["age"] });
    });
    await bq.publish(URN, { email: CANARY, age: 36, id: 7 });
    const [body] = await peekBodies(bq, "users");
    assertNoCanary(body!);
    assert.ok(body!.includes('"id":7'), `the unmarked field is not readable: ${body}`);

    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{
      data: { email: CANARY, age: 36, id: 7 },
      ageTypeInEnvelope: "string",
    }]);
  });
});

test("schema() rejects a publish whose marked field is missing or has the wrong type", async () => {
  await withClient([schema(schemas), gdpr({ schemas, cipher })], async (bq) => {
    await assert.rejects(bq.publish(URN, { age: 36 }), { violation: "email: missing_required" });
    await assert.rejects(bq.publish(URN, { email: "a", age: "x" }), {
      violation: "age: not_an_integer",
    });
  });
});

test("a definition's validator sees plaintext, both on publish and on delivery", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq) => {
    const seen: unknown[] = [];
    const definition = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: (value) => {
          seen.push((value as { email: string }).email);
          return { value };
        },
      },
    });
    bq.handle(definition, () => {});
    await bq.publish(definition, { email: CANARY });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, CANARY]);
  });
});

test("a message keeps its original ciphertext through a retry and into its dead letter", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
    const dataPerAttempt: string[] = [];
    bq.handle(URN, (_data, ctx) => {
      dataPerAttempt.push(JSON.stringify(ctx.envelope.data));
      throw new Error("failed");
    });
    await bq.publish(URN, { email: CANARY, age: 36 });
    const [published] = await peekBodies(bq, "users");
    await bq.consume({ waitMs: 0 });
    await bq.consume({ waitMs: 0 });
    const [deadLetter] = await peekBodies(bq, "users.dlq");
    const rawData = (body: string): string => /"data":(\{[^}]*\})/.exec(body)![1]!;
    assert.deepEqual(dataPerAttempt, [rawData(published!), rawData(published!)]);
    assert.equal(rawData(deadLetter!), rawData(published!));
    assert.equal(JSON.parse(deadLetter!).dead_letter.reason, "failed");
    assertNoCanary(JSON.stringify({ events, deadLetter }));
  });
});

test("a message encrypted with an unknown key is dead-lettered without being handled or leaked", async () => {
  const body = await bodyEncryptedWith(new Uint8Array(32).fill(8));
  await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    await bq.publishRaw("users", body);
    await bq.consume({ waitMs: 0 });
    await bq.consume({ waitMs: 0 });
    const [deadLetter] = await peekBodies(bq, "users.dlq");
    const { dead_letter } = JSON.parse(deadLetter!);
    assert.equal(handled, 0);
    assert.equal(dead_letter.exception, "DecryptError");
    assert.match(dead_letter.error, /^Cannot decrypt 'email': /);
    assertNoCanary(JSON.stringify({ events, deadLetter }));
  });
});

test("after a key rotation, a worker with a key ring decrypts both old and new messages", async () => {
  const old = new Uint8Array(32).fill(1);
  const next = new Uint8Array(32).fill(2);
  const oldBody = await bodyEncryptedWith(old);
  const ring = keyRing({ current: "next", keys: { old, next } });
  await withClient([gdpr({ schemas, cipher: ring })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data["email"]));
    await bq.publishRaw("users", oldBody);
    await bq.publish(URN, { email: "new" });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, "new"]);
  });
});

test("gdpr() applies the marks that other SDKs handle differently, and warns once about each", async () => {
  const warnings: string[] = [];
  const mark = { "x-gdpr-sensitive": true };
  const unportableSchemas = mapProvider({
    [URN]: {
      properties: {
        plain: mark,
        list: { items: { properties: { line: mark } } },
        matrix: { items: { items: mark } },
        "a.b": { properties: { c: mark } },
        "d[]": mark,
        maybe: { anyOf: [mark, { type: "null" }] },
        outer: { ...mark, properties: { inner: mark } },
      },
    },
  });
  const plugin = gdpr({
    schemas: unportableSchemas,
    cipher,
    onWarning: (text) => void warnings.push(text),
  });
  await withClient([plugin], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data));
    const data = {
      matrix: [[CANARY]],
      "a.b": { c: CANARY },
      "d[]": CANARY,
      outer: { inner: CANARY },
      list: [{ line: CANARY }],
    };
    await bq.publish(URN, data);
    assertNoCanary((await peekBodies(bq, "users"))[0]!);
    await bq.publish(URN, data);
    await bq.consume({ waitMs: 0 });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [data, data]);
  });

  const unsupportedPath =
    " as sensitive. This library encrypts the field, but other SDKs leave it unencrypted, " +
    "because they support neither nested lists nor field names that contain '.' or '[]'. " +
    "For a nested list, mark the outer list. " +
    "For such a name, rename the field, or mark an outer field that contains it";
  const parsedWarnings = warnings.map((warning) => {
    const [, path, explanation] = /marks '([^']*)'(.*)/.exec(warning) ?? [];
    return { path, explanation };
  });
  assert.deepEqual(parsedWarnings, [
    { path: "matrix[][]", explanation: unsupportedPath },
    { path: "a.b.c", explanation: unsupportedPath },
    { path: "d[]", explanation: unsupportedPath },
    {
      path: "outer.inner",
      explanation:
        " as sensitive inside another sensitive field, and other SDKs cannot decrypt such nested " +
        "fields. Remove one of the two marks",
    },
    {
      path: "maybe",
      explanation:
        " as sensitive, but the mark is nested under 'anyOf', where other SDKs do not look for " +
        "marks. Those SDKs will neither encrypt nor decrypt 'maybe'. To make the mark visible to " +
        "them, move the mark up to the outer field that contains 'anyOf'",
    },
  ]);
});

test("ids, meta and unmarked fields stay readable, so a client without the key can forward the message", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq) => {
    const traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
    const id = await bq.publish(URN, { email: CANARY, id: 7, deep: { n: [1.5, null] } }, {
      traceId,
      meta: { tenant: "x" },
    });
    const [body] = await peekBodies(bq, "users");
    const { job, trace_id, meta, data, attempts } = JSON.parse(body!);
    assert.equal(job, URN);
    assert.equal(trace_id, traceId);
    assert.equal(meta.id, id);
    assert.equal(meta.tenant, "x");
    assert.equal(attempts, 0);
    assert.equal(meta.schema_version, 1);
    assert.deepEqual({ ...data, email: "" }, { email: "", id: 7, deep: { n: [1.5, null] } });

    // A client without the plugin gets the ciphertext as an ordinary string.
    const forwarder = new BabelQueue(memory(), { queue: "users", deadLetter: true });
    const unmarkedFields: unknown[] = [];
    forwarder.handle(URN, async ({ email, ...rest }, ctx) => {
      assert.equal(email, data.email);
      unmarkedFields.push(rest);
      await ctx.publish("urn:babel:users:passed-on", { email }, { queue: "next" });
    });
    await forwarder.publishRaw("users", bytes(body!));
    await forwarder.consume({ waitMs: 0 });
    const forwarded = await peekBodies(forwarder, "next");
    await forwarder.close();
    assert.deepEqual(unmarkedFields, [{ id: 7, deep: { n: [1.5, null] } }]);
    assert.deepEqual(forwarded.map((json) => JSON.parse(json).data), [{ email: data.email }]);
  });
});

test("a marked root rejects publishes but not deliveries, and does not affect a URN without a schema", async () => {
  const warnings: string[] = [];
  const marked = mapProvider({ "urn:root": { "x-gdpr-sensitive": true } });
  const plugin = gdpr({ schemas: marked, cipher, onWarning: (text) => void warnings.push(text) });
  await withClient([plugin], async (bq) => {
    const seen: unknown[] = [];
    for (const urn of ["urn:none", "urn:root"]) bq.handle(urn, (data) => void seen.push(data));
    await bq.publish("urn:none", { a: 1 });
    await assert.rejects(bq.publish("urn:root", { a: 1 }), {
      code: "invalid_option",
      message: /root/,
    });

    // No SDK encrypts a root, so queued messages are clear. Two messages show that it warns once.
    for (const _ of [1, 2]) await bq.publishRaw("users", rawBody({ a: 1 }, "urn:root"));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ a: 1 }, { a: 1 }, { a: 1 }]);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /'urn:root'/);
  });
});

const LARGE_INTEGERS = [
  { bigint: undefined, outcome: "arrives exactly", age: 9007199254740993n },
  { bigint: true, outcome: "arrives exactly", age: 9007199254740993n },
  { bigint: false, outcome: "is rounded", age: 9007199254740992 },
];

for (const { bigint, outcome, age } of LARGE_INTEGERS) {
  test(`with 'bigint: ${bigint}', an encrypted 2^53 + 1 ${outcome}`, async () => {
    await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
      const seen: unknown[] = [];
      bq.handle(URN, (data) => void seen.push(data["age"]), bigint === undefined ? {} : { bigint });
      for (const _ of [1, 2]) await bq.publish(URN, { email: "a", age: 9007199254740993n });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(seen, [age, age]);
      const codes = events.flatMap((event) => event.type === "warning" ? [event.code] : []);
      assert.deepEqual(codes, []);
    });
  });
}

test("encrypted text that contains a long number arrives unchanged, without a warning", async () => {
  // The commas make these digits look like a JSON number until the quotes are taken into account.
  const email = "orders 1,9007199254740993,2";
  await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data["email"]));
    await bq.publish(URN, { email });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [email]);
    assert.deepEqual(events.filter(({ type }) => type === "warning"), []);
  });
});

/**
 * Queues the payloads as they are, and consumes them with `plugin`. Returns the handler's data, the
 * `clearAccepted` events, and the distinct error messages.
 */
async function deliverRaw(plugin: Plugin, payloads: readonly object[]) {
  const handled: unknown[] = [];
  const clearAccepted: unknown[] = [];
  const errors = new Set<string>();
  await withClient([plugin], async (bq, events) => {
    bq.handle(URN, (data) => void handled.push(data));
    for (const data of payloads) await bq.publishRaw("users", rawBody(data));
    await bq.consume({ waitMs: 0 });
    for (const event of events) {
      if (event.type === "clearAccepted") {
        clearAccepted.push({ level: event.level, count: event.count, path: event.path });
      }
      if (event.type === "failed") errors.add((event.error as Error).message);
    }
  });
  return { handled, clearAccepted, errors: [...errors] };
}

const encryptJson = (value: unknown, key = cipher) =>
  key.encrypt(new TextEncoder().encode(JSON.stringify(value)));

const CLEAR_USER = { email: CANARY, age: 36 };

test("'acceptClear: true' accepts and reports clear values, but rejects another key's ciphertext", async () => {
  // Hex is also valid base64, but must not be mistaken for ciphertext.
  const clear = [CLEAR_USER, { email: "0123456789abcdef".repeat(4) }];
  const foreign = await encryptJson("x", new AesGcmCipher(new Uint8Array(16)));
  const payloads = [...clear, { email: await encryptJson("new") }, { email: foreign }];
  const result = await deliverRaw(gdpr({ schemas, cipher, acceptClear: true }), payloads);
  assert.deepEqual(result.handled, [...clear, { email: "new" }]);
  // `count` is the number of clear marked fields in a message. Only a URN's first event warns.
  assert.deepEqual(result.clearAccepted, [
    { level: "warn", count: 2, path: "email" },
    { level: "info", count: 1, path: "email" },
  ]);
  assert.match(result.errors.join(), /^Cannot decrypt 'email': it was written with another key/);
});

test("an 'acceptClear' function accepts a token that looks like ciphertext, and ordinary clear values", async () => {
  const token = { email: "Token".repeat(8) };
  const acceptClear = (text: string) => text.startsWith("Token");
  const { handled } = await deliverRaw(gdpr({ schemas, cipher, acceptClear }), [token, CLEAR_USER]);
  assert.equal(handled.length, 2);
  assert.deepEqual(new Set(handled), new Set([token, CLEAR_USER]));
});

test("by default, a clear value fails its delivery with an error that suggests 'acceptClear'", async () => {
  const { handled, errors } = await deliverRaw(gdpr({ schemas, cipher }), [CLEAR_USER]);
  assert.deepEqual(handled, []);
  assert.match(
    errors.join(),
    /it is no base64; if it was sent in clear, set the option 'acceptClear'/,
  );
});

test("a clear value whose mark is under $ref or allOf is accepted, unless 'acceptClear' is false", async () => {
  const mark = { "x-gdpr-sensitive": true };
  const options = {
    cipher,
    onWarning: () => {},
    schemas: mapProvider({
      [URN]: {
        properties: {
          email: { $ref: "#/$defs/a" },
          user: { allOf: [mark], properties: { phone: mark } },
        },
        $defs: { a: mark },
      },
    }),
  };
  // Other SDKs, and release 0.2.0 of this library, find only the mark on `phone`. They leave the
  // two fields `email` and `user` clear.
  const queued = [{ email: CANARY, user: { phone: await encryptJson("+49") } }];
  const byDefault = await deliverRaw(gdpr(options), queued);
  assert.deepEqual(byDefault.handled, [{ email: CANARY, user: { phone: "+49" } }]);
  assert.deepEqual(byDefault.clearAccepted, [{ level: "warn", count: 2, path: "email" }]);

  const strict = await deliverRaw(gdpr({ ...options, acceptClear: false }), queued);
  assert.deepEqual(strict.handled, []);
});

test("with 'encrypt: false', gdpr() publishes plaintext but still decrypts", async () => {
  await withClient([gdpr({ schemas, cipher, encrypt: false, acceptClear: true })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data["email"]));
    await bq.publish(URN, { email: CANARY });
    const [body] = await peekBodies(bq, "users");
    assert.ok(body!.includes(CANARY), `the body has no plaintext: ${body}`);
    await bq.publishRaw("users", rawBody({ email: await encryptJson("new") }));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, "new"]);
  });
});

for (const option of [{ acceptclear: true }, { acceptClear: "sometimes" }, { encrypt: 7 }]) {
  test(`gdpr() throws for the invalid option ${JSON.stringify(option)}`, () => {
    assert.throws(() => gdpr({ schemas, cipher, ...option } as never), { code: "invalid_option" });
  });
}

const INCOMPLETE_OPTIONS = [
  { what: "the options are missing", options: undefined },
  { what: "the options are empty", options: {} },
  { what: "'cipher' is missing", options: { schemas } },
  { what: "'schemas' is missing", options: { cipher } },
  { what: "'schemas' is not a provider", options: { schemas: {}, cipher } },
];

for (const { what, options } of INCOMPLETE_OPTIONS) {
  test(`gdpr() throws if ${what}`, () => {
    assert.throws(() => gdpr(options as never), { code: "invalid_option" });
  });
}

test("an instance that an earlier plugin adds is published as its toJSON() says", async () => {
  const bq = new BabelQueue(memory(), { queue: "users" });
  const page = new URL("https://example.com/users/7");
  bq.use({
    name: "links",
    publish: ({ data }, next) => next({ data: { ...data, page } as never }),
  });
  await bq.use(gdpr({ schemas, cipher })).publish(URN, { email: CANARY });
  const [body] = await peekBodies(bq, "users");
  await bq.close();
  assert.equal(JSON.parse(body!).data.page, "https://example.com/users/7");
  assertNoCanary(body!);
});
