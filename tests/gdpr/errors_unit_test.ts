/**
 * The errors of a delivery with encrypted members: they quote no decrypted value, and an outage of the key service
 * or the schema provider is not the message's fault.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import {
  BabelQueue,
  defineMessage,
  type HandlerContext,
  InvalidPayloadError,
  memory,
  NonRetriableError,
  type Plugin,
  RetryAfterError,
} from "@bq/core";
import { AesGcmCipher, type Cipher, gdpr, keyRing } from "../../gdpr/mod.ts";
import { mapProvider, schema, type SchemaProvider } from "../../features/schema/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:created";
const MARK = { "x-gdpr-sensitive": true };
const SCHEMA = {
  type: "object",
  properties: { secret: { type: "object", ...MARK, properties: { line: {} } } },
};
const schemas = mapProvider({ [URN]: SCHEMA });
const aes = new AesGcmCipher(new Uint8Array(32));

/** The error that a plugin around `gdpr` sees, when `work` runs as the handler of a marked value. */
async function errorOf(secret: unknown, work: (secret: never) => unknown, issue?: object) {
  const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
  let seen: unknown;
  bq.use((_ctx, next) => next().catch((error) => void (seen = error)));
  bq.use(gdpr({ schemas, cipher: aes }));
  const validate = (value: unknown) => issue ? { issues: [issue as never] } : { value };
  const definition = defineMessage(URN, { "~standard": { version: 1, vendor: "test", validate } });
  bq.handle(definition, (data) => work((data as { secret: never }).secret));
  await bq.publish(URN, { secret, id: 7 });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  return seen as Error & Record<string, unknown>;
}

const throwing = (thrown: unknown) => () => {
  throw thrown;
};

/** A marked value, the message of an error, and what is left of it. */
const QUOTES: readonly (readonly [unknown, string, string])[] = [
  ["ada@example.com", "no user ADA@Example.com here", "no user [redacted] here"],
  ["ada@example.com", "GET /users/ada%40example.com: 404", "GET /users/[redacted]: 404"],
  ["Ada Lovelace, London", 'token "Ada Lovela"... is bad', 'token "[redacted]"... is bad'],
  ['a"b\n', 'got "a\\"b\\n"', 'got "[redacted]"'],
  ["12 Elm Way", "GET /?street=12+Elm+Way", "GET /?street=[redacted]"],
  ["O'Neil (Jr)", "name=O%27Neil+%28Jr%29", "name=[redacted]"],
  ["Li, Bo", "GET /users/Li,%20Bo", "GET /users/[redacted]"],
  ["Ada", "Ada adapts", "[redacted] adapts"],
  ["张三", "用户张三不存在", "用户[redacted]不存在"],
  ["İzmir", "İİ in İzmir", "İİ in [redacted]"],
  [36, "age 36 of 365", "age [redacted] of 365"],
  [true, "pregnant: true", "pregnant: [redacted]"],
  [{ line: ["Main St"], "bob@b.c": 1.5 }, "line Main St, bob@b.c", "line [redacted], [redacted]"],
];

for (const [secret, message, left] of QUOTES) {
  test(`an error loses its quote of ${JSON.stringify(secret)}: ${left}`, async () => {
    const error = await errorOf(secret, throwing(new Error(message)));
    assert.equal(error.message, left);
    assert.ok(!error.stack!.includes(message) && error.stack!.includes("errors_unit_test"));
  });
}

test("the error of a middleware around gdpr is cleaned where it leaves the outermost active one", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
  const thrown = new Error("a row with ada@example.com exists");
  let caught: unknown;
  bq.use({ name: "off", active: () => false, handle: (_ctx, next) => next() });
  bq.use((_ctx, next) => next().catch((error) => Promise.reject(caught = error)));
  bq.use((_ctx, next) => next().then(throwing(thrown)));
  bq.use(gdpr({ schemas, cipher: aes }));
  bq.handle(URN, () => {});
  await bq.publish(URN, { secret: "ada@example.com" });
  await bq.consume({ waitMs: 0 });
  const [letter] = await Array.fromAsync(bq.peek("default.dlq"));
  await bq.close();
  assert.equal(caught, thrown);
  const { dead_letter } = JSON.parse(new TextDecoder().decode(letter!.body));
  assert.equal(dead_letter.error, "a row with [redacted] exists");
});

test("a refused option quotes no password and no key", () => {
  const shown = {
    "redis://app:p@ss/word@db:6379": "redis://***@db:6379",
    "app:hunter2@db": "***@db",
    "postgres://db/shop?password=hunter2": "postgres://db/shop?password=***",
    "Endpoint=sb://bus/;SharedAccessKey=hunter2": "Endpoint=sb://bus/;SharedAccessKey=***",
    '{"password": "hunter2"}': '{"password":***',
    [btoa("k".repeat(32))]: "***",
    [`hex:${"0f".repeat(16)}`]: "hex:***",
    "orders-production-eu-west-1": "orders-production-eu-west-1",
  };
  for (const [given, text] of Object.entries(shown)) {
    const quotes = ({ message }: Error) => message.includes(`'${text}'`);
    assert.throws(() => new BabelQueue(memory(), { companion: given as never }), quotes);
    assert.throws(() => keyRing({ current: given, keys: {} }), quotes);
  }
  const key = new Uint8Array(32).fill(7);
  assert.throws(() => keyRing({ current: key as never, keys: { key } }), /named '\*\*\*'/);
});

test("an error without a quote stays the same object", async () => {
  const error = new Error("no stock", { cause: new Error("sold") });
  assert.equal(await errorOf("ada@example.com", throwing(error)), error);
});

test("a redacted error keeps its class, and loses the value in causes, members and cycles", async () => {
  const secret = "ada@example.com";
  class MailError extends RetryAfterError {
    readonly #to = secret;
    get to(): string {
      return this.#to;
    }
  }
  const cause = new AggregateError([new DOMException(secret, "DataError")], "many");
  const thrown = new MailError(36, "later", { cause });
  const url = new URL(`http://localhost/${secret}`);
  const request = { url, body: new TextEncoder().encode(secret), to: new Set([secret]), age: 36 };
  Object.freeze(Object.assign(thrown, { request, self: thrown }));
  const error = await errorOf([secret, 36, "retry_after"], throwing(thrown));
  assert.ok(error instanceof MailError && error["self"] === error);
  assert.deepEqual([error.code, error.delayMs, error.to], ["retry_after", 36, "[redacted]"]);
  const gone = "[redacted]";
  assert.deepEqual(error["request"], { url: gone, body: gone, to: new Set([gone]), age: gone });
  const [inner] = (error.cause as AggregateError).errors;
  assert.deepEqual([inner.name, inner.message], ["DataError", gone]);
  assert.equal(thrown.to, secret);
});

test("a value is found after the handler has removed it from its data", async () => {
  const error = await errorOf({ line: "Main Street" }, (secret: { line?: string }) => {
    const { line } = secret;
    delete secret.line;
    throw new Error(`no ${line}`);
  });
  assert.equal(error.message, "no [redacted]");
});

test("a validator's message loses what it received at a marked place, also after a transform", async () => {
  const rows = [
    [
      "secret",
      "Invalid date: Expected >=2000 but received Dec 10",
      "Invalid date: Expected >=2000 but received [redacted]",
    ],
    ["secret", "must be adult (was 211)", "must be adult (was [redacted])"],
    ["secret", "expected number, received string", "expected number, received string"],
    ["id", "Expected >9 but received 7", "Expected >9 but received 7"],
  ];
  for (const [path, message, left] of rows) {
    const error = await errorOf("1815-12-10", () => {}, { path: [path], message });
    assert.ok(error instanceof InvalidPayloadError);
    assert.equal(error.violation, `${path}: ${left}`);
    assert.equal(error.message, `Cannot accept data of '${URN}': ${path}: ${left}`);
  }
});

/** A key service and a schema provider that fail with `error` while it is set. */
function services() {
  const state: { error?: Error | undefined; failures: number } = { failures: 0 };
  const up = <T>(call: () => T): T => {
    if (state.error === undefined) return call();
    state.failures++;
    throw state.error;
  };
  const cipher: Cipher = {
    encrypt: (plaintext) => up(() => aes.encrypt(plaintext)),
    decrypt: (text) => up(() => aes.decrypt(text).catch(throwing(new Error("invalid ciphertext")))),
  };
  const provider: SchemaProvider = { schemaFor: () => up(() => SCHEMA) };
  return { state, cipher, provider };
}

type Services = ReturnType<typeof services>;

const OUTAGES: Readonly<Record<string, (of: Services) => Plugin>> = {
  "the key service": ({ cipher }) => gdpr({ schemas, cipher }),
  "the provider of gdpr()": ({ provider }) => gdpr({ schemas: provider, cipher: aes }),
  "the provider of schema()": ({ provider }) => schema(provider),
};

for (const [name, pluginOf] of Object.entries(OUTAGES)) {
  for (const place of ["a delivery", "a handler's publish"]) {
    test(`an outage of ${name} in ${place} uses no attempt`, async () => {
      const all = services();
      const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
      const codes: unknown[] = [];
      bq.use((_ctx, next) =>
        next().catch((error) => {
          codes.push(error.code);
          all.state.error = undefined;
          throw error;
        })
      );
      bq.use(pluginOf(all));
      const attempts: number[] = [];
      const down = new Error("sealed");
      bq.handle(URN, async (data, ctx: HandlerContext) => {
        if (codes.length === 0) all.state.error = down;
        await ctx.publish(URN, data, { queue: "next" });
        attempts.push(ctx.attempt);
      });
      await bq.publish(URN, { secret: {} });
      all.state.error = down;
      await assert.rejects(bq.publish(URN, { secret: {} }), (error) => error === down);
      if (place !== "a delivery") all.state.error = undefined;
      const running = bq.run();
      try {
        await eventually(() => assert.equal(attempts.length, 1));
      } finally {
        await bq.close();
        await running;
      }
      assert.deepEqual([codes, attempts], [["dependency"], [1]]);
    });
  }
}

/** The code of the error for each of some marked values, as they stand on the wire. */
async function codesOf(plugin: Plugin, secrets: readonly string[]): Promise<unknown[]> {
  const codes: unknown[] = [];
  for (const secret of secrets) {
    const handling = plugin.handle!(
      { urn: URN, data: { secret } } as HandlerContext,
      () => Promise.resolve(),
    );
    codes.push(await (handling as Promise<void>).then(() => "handled", (error) => error.code));
  }
  return codes;
}

const good = (): Promise<string> => aes.encrypt(new TextEncoder().encode("1"));
const BAD = "AbCd".repeat(12);

test("a value that a working key service refuses is the message's fault", async () => {
  const { cipher } = services();
  assert.deepEqual(await codesOf(gdpr({ schemas, cipher }), [BAD]), ["decrypt_failed"]);
  const lenient = gdpr({ schemas, cipher, acceptClear: true });
  assert.deepEqual(await codesOf(lenient, [BAD, "Ada"]), ["decrypt_failed", "handled"]);
  const reader = gdpr({ schemas, cipher: { ...cipher, encrypt: throwing(new Error("denied")) } });
  assert.deepEqual(await codesOf(reader, [await good(), BAD]), ["handled", "decrypt_failed"]);
});

test("the key service of one tenant says nothing about that of another", async () => {
  const tenant = new AsyncLocalStorage<Cipher>();
  const [working, sealed] = [services(), services()];
  sealed.state.error = new Error("sealed");
  const cipher: Cipher = {
    encrypt: (plaintext) => tenant.getStore()!.encrypt(plaintext),
    decrypt: (text) => Promise.resolve(tenant.getStore()!).then((own) => own.decrypt(text)),
  };
  const plugin = gdpr({ schemas, cipher });
  // This failure is at once, so that its trial is the first and still runs when the other tenant fails.
  const refusing: Cipher = {
    ...working.cipher,
    decrypt: (text) => text === BAD ? Promise.reject(new Error("invalid")) : aes.decrypt(text),
  };
  const [badValue, outage] = await Promise.all(
    [refusing, sealed.cipher].map((own) => tenant.run(own, () => codesOf(plugin, [BAD]))),
  );
  assert.deepEqual({ badValue, outage }, { badValue: ["decrypt_failed"], outage: ["dependency"] });
});

test("a network error is an outage, also while the cipher reads other values from its cache", async () => {
  const cause = Object.assign(new Error("no answer"), { code: "ECONNREFUSED" });
  const cipher: Cipher = {
    encrypt: (plaintext) => aes.encrypt(plaintext),
    decrypt: (text) => aes.decrypt(text).catch(throwing(new Error("no key", { cause }))),
  };
  const plugin = gdpr({ schemas, cipher, acceptClear: true });
  assert.deepEqual(await codesOf(plugin, [await good(), BAD]), ["handled", "dependency"]);
});

test("a provider may refuse one message, and a misspelt mark keeps its messages", async () => {
  const refusing = { schemaFor: throwing(new NonRetriableError("unknown URN")) };
  assert.deepEqual(await codesOf(gdpr({ schemas: refusing, cipher: aes }), [BAD]), [
    "non_retriable",
  ]);
  const misspelt = mapProvider({ [URN]: { properties: { secret: { "x-gdpr-sensitiv": true } } } });
  const plugin = gdpr({ schemas: misspelt, cipher: aes, onWarning: () => {} });
  assert.deepEqual(await codesOf(plugin, [await good()]), ["dependency"]);
});

test("a cipher's error in a publish loses the value that it quotes", async () => {
  const bq = new BabelQueue(memory());
  const encrypt = throwing(new Error("cannot seal ada@example.com"));
  bq.use(gdpr({ schemas, cipher: { encrypt, decrypt: (text) => aes.decrypt(text) } }));
  await assert.rejects(bq.publish(URN, { secret: "ada@example.com" }), {
    message: "cannot seal [redacted]",
  });
  await bq.close();
});

const ESCAPED_QUOTES = [
  { what: "escaped letters", secret: "Jürgen Müßig", quote: "J\\u00fcrgen M\\u00FC\\u00dfig" },
  { what: "escaped slashes", secret: "14/03/1985", quote: "14\\/03\\/1985" },
  { what: "a letter that was escaped twice", secret: "José", quote: "Jos\\\\u00e9" },
];

for (const { what, secret, quote } of ESCAPED_QUOTES) {
  test(`a value with ${what} is redacted, and other escapes are kept`, async () => {
    const error = await errorOf(secret, throwing(new Error(`ung\\u00fcltig: "${quote}"`)));
    assert.equal(error.message, 'ung\\u00fcltig: "[redacted]"');
  });
}

test("a redacted Response keeps its status, and only the headers about retrying", async () => {
  const retryHeaders = { "retry-after": "30", "x-ratelimit-remaining": "0" };
  const headers = { ...retryHeaders, "set-cookie": "session=1" };
  const response = new Response(null, { status: 429, headers });
  const error = await errorOf("Grace", throwing(Object.assign(new Error("Grace"), { response })));
  const copy = error["response"] as Response;
  assert.equal(copy.status, 429);
  assert.equal(copy.ok, false);
  assert.deepEqual(Object.fromEntries(copy.headers), retryHeaders);
});

test("an error is not copied if only its response's Retry-After equals a value", async () => {
  const response = new Response(null, { status: 429, headers: { "retry-after": "3600" } });
  const thrown = Object.assign(new Error("busy"), { response });
  assert.equal(await errorOf(3600, throwing(thrown)), thrown);
});

test("Headers keep their class, with redacted names and values", async () => {
  const headers = new Headers({ "x-grace": "for Grace" });
  const error = await errorOf("Grace", throwing(Object.assign(new Error("no"), { headers })));
  assert.equal((error["headers"] as Headers).get("x-redacted"), "for [redacted]");
});

for (const result of [undefined, null, {}]) {
  test(`publish() rejects and sends nothing if the cipher returns ${JSON.stringify(result)}`, async () => {
    const cipher: Cipher = { encrypt: () => result as never, decrypt: (text) => aes.decrypt(text) };
    const bq = new BabelQueue(memory()).use(gdpr({ schemas, cipher }));
    await assert.rejects(
      bq.publish(URN, { secret: {} }),
      /'secret': the cipher did not return a string/,
    );
    assert.equal((await bq.size("default")).ready, 0);
    await bq.close();
  });
}
