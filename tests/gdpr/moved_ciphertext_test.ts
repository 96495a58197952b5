/**
 * Tests the refusal of ciphertext that a schema moves into a marked field
 * (`gdpr/moved_ciphertext.ts`).
 *
 * The queued message has the encrypted field `name`, and the unmarked field `token`, which looks
 * like ciphertext. The worker's schema marks only `recipient`.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, DependencyError, memory, MemoryStore } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, type Cipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { z } from "zod";
import { text } from "../fixtures/bytes.ts";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

type Fields = Record<string, unknown>;
type Definition = ReturnType<typeof define>;
type Register = (bq: BabelQueue, definition: Definition, handler: (data: unknown) => void) => void;

const MARK = { "x-gdpr-sensitive": true };
const NAME = "Ada Lovelace";
const TOKEN = "0123456789abcdef".repeat(4);
const aes = new AesGcmCipher(new Uint8Array(32));
const personal = z.string().meta(MARK);
const Sent = defineMessage(URN, z.object({ name: personal, token: z.string() }));
const Current = z.object({ recipient: personal });

function define(schema: z.ZodType) {
  return defineMessage(URN, schema as z.ZodType<Fields, Fields>);
}

const fillRecipient = (read: (data: Fields) => unknown, schema: z.ZodType = Current): z.ZodType =>
  z.preprocess((data: Fields) => ({ recipient: read(data) }), schema);
const Renamed = fillRecipient(({ name }) => name);

/** Delivers one message to a worker with `schema`. `decrypt` replaces the worker's decryption. */
async function deliver(
  schema: z.ZodType,
  {
    name = NAME,
    register = (bq, definition, handler) => bq.handle(definition, handler),
    decrypt = (ciphertext) => aes.decrypt(ciphertext),
  }: { name?: string; register?: Register | undefined; decrypt?: Cipher["decrypt"] } = {},
): Promise<{ handled: unknown[]; errors: string[]; decryptions: number }> {
  const store = new MemoryStore();
  const publisher = new BabelQueue(memory({ store })).use(gdpr({ schemas: [Sent], cipher: aes }));
  await publisher.publish(Sent, { name, token: TOKEN });
  let decryptions = 0;
  const cipher: Cipher = {
    encrypt: (plaintext) => aes.encrypt(plaintext),
    decrypt: (ciphertext) => (decryptions++, decrypt(ciphertext)),
  };
  const options = { companion: true, maxAttempts: 1, onEvent() {} };
  const worker = new BabelQueue(memory({ store }), options);
  try {
    const definition = define(schema);
    const handled: unknown[] = [];
    worker.use(gdpr({ schemas: [definition], cipher, onWarning() {} }));
    register(worker, definition, (data) => void handled.push(data));
    await worker.consume({ waitMs: 0 });
    const letters = await Array.fromAsync(worker.peek("default.dlq"));
    const errors = letters.map(({ body }) => JSON.parse(text(body)).dead_letter.error);
    return { handled, errors, decryptions };
  } finally {
    await worker.close();
    await publisher.close();
  }
}

const refusal = (path: string): string =>
  `Cannot decrypt '${URN}': its schema moves the ciphertext of 'name', which has no mark, into ` +
  `the marked field '${path}'. Declare and mark both fields. ` +
  "See docs/guides/recipes.md#rename-an-encrypted-field";

const MOVES: { what: string; schema: z.ZodType; path?: string; register?: Register }[] = [
  { what: "z.preprocess", schema: Renamed },
  {
    what: "a z.preprocess that changes its input",
    schema: z.preprocess((data: Fields) => {
      data["recipient"] = data["name"];
      delete data["name"];
      return data;
    }, Current),
  },
  {
    what: "a union",
    schema: z.union([
      z.object({ name: z.string() }).transform(({ name }) => ({ recipient: name })),
      Current,
    ]),
  },
  { what: "a template", schema: fillRecipient(({ name }) => `Dr ${name}`) },
  {
    what: "a schema that also lowercases it",
    schema: fillRecipient(({ name }) => name, z.object({ recipient: personal.toLowerCase() })),
  },
  {
    what: "a schema that nests it in a marked object",
    schema: fillRecipient(
      ({ name }) => ({ lines: [name] }),
      z.object({ recipient: z.object({ lines: z.array(z.string()) }).check(z.meta(MARK)) }),
    ),
    path: "recipient.lines[0]",
  },
  {
    what: "a job's schema",
    schema: Renamed,
    register: (bq, definition, handler) => new Jobs(bq).handle(definition, handler),
  },
  {
    what: "a batch handler's schema",
    schema: Renamed,
    register: (bq, definition, handler) => bq.handleBatch(definition, handler),
  },
  {
    what: "a schema after a second gdpr() with other marks",
    schema: Renamed,
    register: (bq, definition, handler) => {
      const schemas = mapProvider({ [URN]: { properties: { phone: MARK } } });
      const cipher = new AesGcmCipher(new Uint8Array(32).fill(1));
      bq.use(gdpr({ schemas, cipher })).handle(definition, handler);
    },
  },
];

for (const { what, schema, path = "recipient", register } of MOVES) {
  test(`ciphertext that is moved by ${what} is dead-lettered, and reaches no handler`, async () => {
    const { handled, errors } = await deliver(schema, { register });
    assert.deepEqual({ handled, errors }, { handled: [], errors: [refusal(path)] });
  });
}

test("a token that is moved into a marked field arrives, after one call of the cipher", async () => {
  assert.deepEqual(await deliver(fillRecipient(({ token }) => token)), {
    handled: [{ recipient: TOKEN }],
    errors: [],
    decryptions: 1,
  });
});

test("a marked link that repeats an unmarked token costs only its own decryption", async () => {
  const name = `https://example.com/${TOKEN}`;
  assert.deepEqual(await deliver(z.object({ name: personal }), { name }), {
    handled: [{ name }],
    errors: [],
    decryptions: 1,
  });
});

const REWRITES = [
  { what: "extends", schema: personal.transform((link) => `${link}&lang=en`) },
  { what: "uppercases", schema: personal.toUpperCase() },
];

for (const { what, schema } of REWRITES) {
  test(`a schema that ${what} a marked link with an unmarked token costs no call`, async () => {
    const name = `https://example.com/${TOKEN}`;
    const { errors, decryptions } = await deliver(z.object({ name: schema }), { name });
    assert.deepEqual({ errors, decryptions }, { errors: [], decryptions: 1 });
  });
}

test("a moved token arrives although a cipher without authentication accepts it", async () => {
  const decrypt = (): Promise<Uint8Array> => Promise.resolve(new Uint8Array([0x9f, 0x03]));
  const { handled } = await deliver(fillRecipient(({ token }) => token), { decrypt });
  assert.deepEqual(handled, [{ recipient: TOKEN }]);
});

test("a value that was ciphertext before its publish arrives as that ciphertext", async () => {
  const name = await aes.encrypt(new TextEncoder().encode('"Ada"'));
  assert.deepEqual((await deliver(z.object({ name: personal }), { name })).handled, [{ name }]);
});

test("an unknown encrypted field may stay in an unmarked field of the output", async () => {
  const schema = z.preprocess(
    (data: Fields) => ({ ...data, recipient: data["token"] }),
    Current.loose(),
  );
  const { handled, errors } = await deliver(schema);
  assert.deepEqual({ handled: handled.length, errors }, { handled: 1, errors: [] });
});

test("a marked model with a cycle and a getter that throws reaches the handler", async () => {
  const model = {
    self: {},
    get unloaded(): never {
      throw new Error("not loaded");
    },
  };
  model.self = model;
  const { handled } = await deliver(
    z.object({ name: personal }).transform(() => ({ name: model })),
  );
  assert.equal((handled[0] as Fields)["name"], model);
});

test("allowUnencrypted lets moved ciphertext reach the handler", async () => {
  const { handled, decryptions } = await deliver(Renamed, {
    register: (bq, definition, handler) =>
      bq.use(allowUnencrypted([definition])).handle(definition, handler),
  });
  assert.equal(decryptions, 0);
  const [{ recipient }] = handled as [{ recipient: string }];
  assert.equal(text(await aes.decrypt(recipient)), `"${NAME}"`);
});

test("moved ciphertext waits out an outage of the cipher, and is then refused", async () => {
  const outages = [new DependencyError("no key service")];
  const decrypt = (ciphertext: string): Promise<Uint8Array> =>
    outages.length > 0 ? Promise.reject(outages.pop()) : aes.decrypt(ciphertext);
  assert.deepEqual(await deliver(Renamed, { decrypt }), {
    handled: [],
    errors: [refusal("recipient")],
    decryptions: 2,
  });
});
