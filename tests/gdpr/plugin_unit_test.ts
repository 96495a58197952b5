/**
 * The plugin of `@bq/core/gdpr`: clear text inside, ciphertext everywhere else. Contract: C264, C266–C270.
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

async function bodiesOn(bq: BabelQueue, queue: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { body } of bq.peek(queue)) found.push(text(body));
  return found;
}

/** A message of a program that does not encrypt. */
function bodyOf(data: object, urn = URN): Uint8Array {
  return bytes(EnvelopeCodec.encode(EnvelopeCodec.make(urn, data)));
}

/** A client whose events are kept. */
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

test("clear text is on no queue, and the handler and the schema see nothing else", async () => {
  await withClient([schema(schemas), gdpr({ schemas, cipher })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data, ctx) => void seen.push(data, typeof ctx.envelope.data["age"]));
    await bq.publish(URN, { email: CANARY, age: 36, id: 7 });
    const [body] = await bodiesOn(bq, "users");
    assert.ok(!body!.includes(CANARY) && body!.includes('"id":7'));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ email: CANARY, age: 36, id: 7 }, "string"]);
    await assert.rejects(bq.publish(URN, { age: 36 }), { violation: "email: missing_required" });
    await assert.rejects(bq.publish(URN, { email: "a", age: "x" }), {
      violation: "age: not_an_integer",
    });
  });
});

test("a definition's schema sees clear text, too", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq) => {
    const seen: unknown[] = [];
    const definition = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: (value) => (seen.push((value as { email: string }).email), { value }),
      },
    });
    bq.handle(definition, () => {});
    await bq.publish(definition, { email: CANARY });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, CANARY]);
  });
});

test("a retry and a dead letter carry the ciphertext that came, byte for byte", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
    bq.handle(URN, () => {
      throw new Error("failed");
    });
    await bq.publish(URN, { email: CANARY, age: 36 });
    const [first] = await bodiesOn(bq, "users");
    await bq.consume({ waitMs: 0 });
    await bq.consume({ waitMs: 0 });
    const [record] = await bodiesOn(bq, "users.dlq");
    const data = (body: string): string => /"data":(\{[^}]*\})/.exec(body)![1]!;
    assert.equal(data(record!), data(first!));
    assert.equal(JSON.parse(record!).dead_letter.reason, "failed");
    assert.ok(!JSON.stringify([events, record]).includes(CANARY));
  });
});

test("a message that cannot be decrypted takes the failure route; nothing of it is clear", async () => {
  const other = new AesGcmCipher(new Uint8Array(32).fill(8));
  const transport = memory();
  const events: BabelQueueEvent[] = [];
  const writer = new BabelQueue(transport, { queue: "users" });
  writer.use(gdpr({ schemas, cipher: other }));
  await writer.publish(URN, { email: CANARY });
  const [body] = await bodiesOn(writer, "users");
  await writer.close();
  await withClient([gdpr({ schemas, cipher })], async (bq, seen) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    await bq.publishRaw("users", bytes(body!));
    await bq.consume({ waitMs: 0 });
    await bq.consume({ waitMs: 0 });
    const [record] = await bodiesOn(bq, "users.dlq");
    const { dead_letter } = JSON.parse(record!);
    assert.equal(handled, 0);
    assert.equal(dead_letter.exception, "DecryptError");
    assert.match(dead_letter.error, /^Cannot decrypt 'email': /);
    assert.ok(!JSON.stringify([record, seen, events]).includes(CANARY));
  });
});

test("keys rotate under messages that wait", async () => {
  const [old, next] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)];
  const transport = memory();
  const writer = new BabelQueue(transport, { queue: "users" });
  writer.use(gdpr({ schemas, cipher: new AesGcmCipher(old) }));
  await writer.publish(URN, { email: CANARY });
  const [body] = await bodiesOn(writer, "users");
  await writer.close();
  const ring = keyRing({ current: "next", keys: { old, next } });
  await withClient([gdpr({ schemas, cipher: ring })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data["email"]));
    await bq.publishRaw("users", bytes(body!));
    await bq.publish(URN, { email: "new" });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, "new"]);
  });
});

test("each mark that other SDKs treat otherwise is warned of once", async () => {
  const warnings: string[] = [];
  const mark = { "x-gdpr-sensitive": true };
  const odd = mapProvider({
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
  const plugin = gdpr({ schemas: odd, cipher, onWarning: (text) => void warnings.push(text) });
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
    assert.ok(!(await bodiesOn(bq, "users"))[0]!.includes(CANARY));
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
  assert.deepEqual(warnings.map((text) => /marks '([^']*)'(.*)/.exec(text)?.slice(1, 3)), [
    ["matrix[][]", unsupportedPath],
    ["a.b.c", unsupportedPath],
    ["d[]", unsupportedPath],
    [
      "outer.inner",
      " as sensitive inside another sensitive field, and other SDKs cannot decrypt such nested " +
      "fields. Remove one of the two marks",
    ],
    [
      "maybe",
      " as sensitive, but the mark is nested under 'anyOf', where other SDKs do not look for " +
      "marks. Those SDKs will neither encrypt nor decrypt 'maybe'. To make the mark visible to " +
      "them, move the mark up to the outer field that contains 'anyOf'",
    ],
  ]);
});

test("ids, meta and unmarked members stay as they are, and a program without the key carries the message", async () => {
  await withClient([gdpr({ schemas, cipher })], async (bq) => {
    const traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
    const id = await bq.publish(URN, { email: CANARY, id: 7, deep: { n: [1.5, null] } }, {
      traceId,
      meta: { tenant: "x" },
    });
    const [body] = await bodiesOn(bq, "users");
    const { job, trace_id, meta, data, attempts } = JSON.parse(body!);
    assert.deepEqual([job, trace_id, meta.id, meta.tenant, attempts], [URN, traceId, id, "x", 0]);
    assert.equal(meta.schema_version, 1);
    assert.deepEqual({ ...data, email: "" }, { email: "", id: 7, deep: { n: [1.5, null] } });
    const carrier = new BabelQueue(memory(), { queue: "users", deadLetter: true });
    const passed: unknown[] = [];
    carrier.handle(URN, async ({ email, ...rest }, ctx) => {
      assert.equal(email, data.email);
      passed.push(rest);
      await ctx.publish("urn:babel:users:passed-on", { email }, { queue: "next" });
    });
    await carrier.publishRaw("users", bytes(body!));
    await carrier.consume({ waitMs: 0 });
    await carrier.close();
    assert.deepEqual(passed, [{ id: 7, deep: { n: [1.5, null] } }]);
  });
});

test("a URN without a schema passes as it is, and a marked root refuses the publish", async () => {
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
    // No SDK encrypts a root, so what is queued is clear.
    for (const _ of [1, 2]) await bq.publishRaw("users", bodyOf({ a: 1 }, "urn:root"));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ a: 1 }, { a: 1 }, { a: 1 }]);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /'urn:root'/);
  });
});

test("encrypted integers beyond 2^53 arrive as clear ones do: exact with 'bigint', else with a warning", async () => {
  for (const bigint of [true, false]) {
    await withClient([gdpr({ schemas, cipher })], async (bq, events) => {
      const seen: unknown[] = [];
      bq.handle(URN, (data) => void seen.push(data["age"]), { bigint });
      for (const _ of [1, 2]) await bq.publish(URN, { email: "a", age: 9007199254740993n });
      await bq.consume({ waitMs: 0 });
      const age = bigint ? 9007199254740993n : 9007199254740992;
      assert.deepEqual(seen, [age, age]);
      const codes = events.flatMap((event) => event.type === "warning" ? [event.code] : []);
      assert.deepEqual(codes, bigint ? [] : ["inexactIntegers"]);
    });
  }
});

/** What the handler gets of queued payloads, the events of clear values, and the errors. */
async function received(plugin: Plugin, payloads: readonly object[]) {
  const found = { seen: [] as unknown[], clear: [] as unknown[], errors: new Set<string>() };
  await withClient([plugin], async (bq, events) => {
    bq.handle(URN, (data) => void found.seen.push(data));
    for (const data of payloads) await bq.publishRaw("users", bodyOf(data));
    await bq.consume({ waitMs: 0 });
    for (const event of events) {
      if (event.type === "clearAccepted") found.clear.push([event.level, event.count, event.path]);
      if (event.type === "failed") found.errors.add((event.error as Error).message);
    }
  });
  return found;
}

const sealed = (value: unknown, key = cipher) =>
  key.encrypt(new TextEncoder().encode(JSON.stringify(value)));

test("'acceptClear' lets queued clear values through and counts them, and no ciphertext of another key", async () => {
  const clear = [{ email: CANARY, age: 36 }, { email: "0123456789abcdef".repeat(4) }];
  const foreign = await sealed("x", new AesGcmCipher(new Uint8Array(16)));
  const payloads = [...clear, { email: await sealed("new") }, { email: foreign }];
  const found = await received(gdpr({ schemas, cipher, acceptClear: true }), payloads);
  assert.deepEqual(found.seen, [...clear, { email: "new" }]);
  assert.deepEqual(found.clear, [["warn", 2, "email"], ["info", 1, "email"]]);
  assert.match(
    [...found.errors].join(),
    /^Cannot decrypt 'email': it was written with another key/,
  );

  const token = { email: "Token".repeat(8) };
  const acceptClear = (text: string) => text.startsWith("Token");
  const asked = await received(gdpr({ schemas, cipher, acceptClear }), [token, clear[0]!]);
  assert.deepEqual(asked.seen.length, 2);

  const strict = await received(gdpr({ schemas, cipher }), [clear[0]!]);
  assert.deepEqual(strict.seen, []);
  assert.match(
    [...strict.errors].join(),
    /it is no base64; if it was sent in clear, set the option 'acceptClear'/,
  );
});

test("what was queued under a mark that other SDKs and 93a73a3 do not follow opens by default", async () => {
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
  const queued = [{ email: CANARY, user: { phone: await sealed("+49") } }];
  const found = await received(gdpr(options), queued);
  assert.deepEqual(found.seen, [{ email: CANARY, user: { phone: "+49" } }]);
  assert.deepEqual(found.clear, [["warn", 2, "email"]]);
  assert.deepEqual((await received(gdpr({ ...options, acceptClear: false }), queued)).seen, []);
});

test("'encrypt: false' publishes in clear and still decrypts", async () => {
  await withClient([gdpr({ schemas, cipher, encrypt: false, acceptClear: true })], async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data["email"]));
    await bq.publish(URN, { email: CANARY });
    assert.ok((await bodiesOn(bq, "users"))[0]!.includes(CANARY));
    await bq.publishRaw("users", bodyOf({ email: await sealed("new") }));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [CANARY, "new"]);
  });
});

for (const more of [{ acceptclear: true }, { acceptClear: "sometimes" }, { encrypt: 7 }]) {
  test(`gdpr() refuses the option ${JSON.stringify(more)}`, () => {
    assert.throws(() => gdpr({ schemas, cipher, ...more } as never), { code: "invalid_option" });
  });
}

for (const options of [undefined, {}, { schemas }, { cipher }, { schemas: {}, cipher }]) {
  test(`gdpr() refuses ${JSON.stringify(options)}`, () => {
    assert.throws(() => gdpr(options as never), { code: "invalid_option" });
  });
}
