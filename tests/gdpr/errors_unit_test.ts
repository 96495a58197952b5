/**
 * Tests how the `gdpr` plugin treats errors. A _marked_ field has `x-gdpr-sensitive` in its schema.
 *
 * - If an error _quotes_ (repeats) a marked field's value, the plugin replaces the quote with
 *   `[redacted]` (`gdpr/delivery_errors.ts`, `gdpr/redact.ts`, `gdpr/quotes.ts`).
 * - An _outage_ of the schema provider, or of the key service that a cipher calls, gets the code
 *   `dependency`, and costs the message no attempt (`gdpr/key_service.ts`).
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

/**
 * Delivers `secret` in a marked field, and returns the error that outer middleware catches.
 * If `issue` is given, the definition's validator rejects the payload with that issue.
 */
async function deliverAndCatch(
  secret: unknown,
  handler: (secret: never) => unknown,
  issue?: object,
) {
  const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
  let caught: unknown;
  bq.use((_ctx, next) => next().catch((error) => void (caught = error)));
  bq.use(gdpr({ schemas, cipher: aes }));
  const validate = (value: unknown) => issue ? { issues: [issue as never] } : { value };
  const definition = defineMessage(URN, { "~standard": { version: 1, vendor: "test", validate } });
  bq.handle(definition, (data) => handler((data as { secret: never }).secret));
  await bq.publish(URN, { secret, id: 7 });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  return caught as Error & Record<string, unknown>;
}

const throwing = (thrown: unknown) => () => {
  throw thrown;
};

const QUOTES = [
  {
    what: "eight characters from the start, the middle and the end of a long value",
    secret: `Ωmega-17${"x".repeat(5_000)}東京都千代田区一${"y".repeat(5_000)}Quillfea`,
    message: "ωmega-17, 東京都千代田区一 or QUILLFEA",
    redacted: "[redacted], [redacted] or [redacted]",
  },
  {
    what: "a value in another letter case",
    secret: "ada@example.com",
    message: "no user ADA@Example.com here",
    redacted: "no user [redacted] here",
  },
  {
    what: "a URL-encoded value",
    secret: "ada@example.com",
    message: "GET /users/ada%40example.com: 404",
    redacted: "GET /users/[redacted]: 404",
  },
  {
    what: "a truncated value",
    secret: "Ada Lovelace, London",
    message: 'token "Ada Lovela"... is bad',
    redacted: 'token "[redacted]"... is bad',
  },
  {
    what: "a JSON-escaped value",
    secret: 'a"b\n',
    message: 'got "a\\"b\\n"',
    redacted: 'got "[redacted]"',
  },
  {
    what: "a value with form-encoded spaces",
    secret: "12 Elm Way",
    message: "GET /?street=12+Elm+Way",
    redacted: "GET /?street=[redacted]",
  },
  {
    what: "a value with form-encoded punctuation",
    secret: "O'Neil (Jr)",
    message: "name=O%27Neil+%28Jr%29",
    redacted: "name=[redacted]",
  },
  {
    what: "a value encoded by encodeURI()",
    secret: "Li, Bo",
    message: "GET /users/Li,%20Bo",
    redacted: "GET /users/[redacted]",
  },
  {
    what: "a short value, but only as a whole word",
    secret: "Ada",
    message: "Ada adapts",
    redacted: "[redacted] adapts",
  },
  {
    what: "a short value in a script without spaces",
    secret: "张三",
    message: "用户张三不存在",
    redacted: "用户[redacted]不存在",
  },
  {
    what: "a value that gets longer in lower case",
    secret: "İzmir",
    message: "İİ in İzmir",
    redacted: "İİ in [redacted]",
  },
  {
    what: "a short number, but not inside a longer number",
    secret: 36,
    message: "age 36 of 365",
    redacted: "age [redacted] of 365",
  },
  { what: "a boolean", secret: true, message: "pregnant: true", redacted: "pregnant: [redacted]" },
  {
    what: "an object's values and undeclared keys",
    secret: { line: ["Main St"], "bob@b.c": 1.5 },
    message: "line Main St, bob@b.c",
    redacted: "line [redacted], [redacted]",
  },
];

for (const { what, secret, message, redacted } of QUOTES) {
  test(`in a handler's error, gdpr() redacts ${what}`, async () => {
    const error = await deliverAndCatch(secret, throwing(new Error(message)));
    assert.equal(error.message, redacted);
    const stack = error.stack!;
    assert.ok(!stack.includes(message), `the stack is not redacted: ${stack}`);
    assert.ok(stack.includes("errors_unit_test"), `the stack has lost its frames: ${stack}`);
  });
}

test("an error thrown outside gdpr() is redacted only when it leaves the outermost active middleware", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
  const thrown = new Error("a row with ada@example.com exists");
  let caught: unknown;
  bq.use({ name: "off", active: () => false, handle: (_ctx, next) => next() });
  bq.use((_ctx, next) =>
    next().catch((error) => {
      caught = error;
      throw error;
    })
  );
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

const INVALID_OPTIONS = [
  {
    what: "hides a URL's password",
    given: "redis://app:p@ss/word@db:6379",
    shown: "redis://***@db:6379",
  },
  {
    what: "hides a password in an address without a scheme",
    given: "app:hunter2@db",
    shown: "***@db",
  },
  {
    what: "hides a password in a query string",
    given: "postgres://db/shop?password=hunter2",
    shown: "postgres://db/shop?password=***",
  },
  {
    what: "hides a connection string's key",
    given: "Endpoint=sb://bus/;SharedAccessKey=hunter2",
    shown: "Endpoint=sb://bus/;SharedAccessKey=***",
  },
  { what: "hides a password in JSON", given: '{"password": "hunter2"}', shown: '{"password":***' },
  { what: "hides a base64 key", given: btoa("k".repeat(32)), shown: "***" },
  { what: "hides a hex key", given: `hex:${"0f".repeat(16)}`, shown: "hex:***" },
  {
    what: "shows an ordinary long name",
    given: "orders-production-eu-west-1",
    shown: "orders-production-eu-west-1",
  },
];

for (const { what, given, shown } of INVALID_OPTIONS) {
  test(`the error for an invalid option ${what}`, () => {
    const hasExpectedText = ({ message }: Error) => message.includes(`'${shown}'`);
    assert.throws(() => new BabelQueue(memory(), { companion: given as never }), hasExpectedText);
    assert.throws(() => keyRing({ current: given, keys: {} }), hasExpectedText);
  });
}

test("keyRing() hides a key's bytes in its error if they are passed as the key's name", () => {
  const key = new Uint8Array(32).fill(7);
  assert.throws(() => keyRing({ current: key as never, keys: { key } }), /named '\*\*\*'/);
});

test("an error that quotes no marked value is passed on as the same object", async () => {
  const error = new Error("no stock", { cause: new Error("sold") });
  assert.equal(await deliverAndCatch("ada@example.com", throwing(error)), error);
});

test("a redacted error is a copy of the same class, with redacted causes and properties", async () => {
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

  const error = await deliverAndCatch([secret, 36, "retry_after"], throwing(thrown));

  assert.ok(error instanceof MailError, `expected a MailError, got ${error}`);
  assert.equal(error["self"], error);
  // The worker acts on `code` and `delayMs`, so they are kept although they equal marked values.
  assert.equal(error.code, "retry_after");
  assert.equal(error.delayMs, 36);
  assert.equal(error.to, "[redacted]");
  const redacted = "[redacted]";
  assert.deepEqual(error["request"], {
    url: redacted,
    body: redacted,
    to: new Set([redacted]),
    age: redacted,
  });
  const [inner] = (error.cause as AggregateError).errors;
  assert.equal(inner.name, "DataError");
  assert.equal(inner.message, redacted);
  // The original error is unchanged.
  assert.equal(thrown.to, secret);
});

test("a value is redacted even if the handler has deleted it from its data", async () => {
  const error = await deliverAndCatch({ line: "Main Street" }, (secret: { line?: string }) => {
    const { line } = secret;
    delete secret.line;
    throw new Error(`no ${line}`);
  });
  assert.equal(error.message, "no [redacted]");
});

// No message quotes the marked value verbatim, as if the validator had transformed it first.
const VALIDATION_ISSUES = [
  {
    what: "redacts a marked field's value after 'received'",
    path: "secret",
    message: "Invalid date: Expected >=2000 but received Dec 10",
    expected: "Invalid date: Expected >=2000 but received [redacted]",
  },
  {
    what: "redacts a marked field's value after 'was'",
    path: "secret",
    message: "must be adult (was 211)",
    expected: "must be adult (was [redacted])",
  },
  {
    what: "keeps a marked field's type",
    path: "secret",
    message: "expected number, received string",
    expected: "expected number, received string",
  },
  {
    what: "keeps an unmarked field's value",
    path: "id",
    message: "Expected >9 but received 7",
    expected: "Expected >9 but received 7",
  },
];

for (const { what, path, message, expected } of VALIDATION_ISSUES) {
  test(`in a validation error, gdpr() ${what}`, async () => {
    const error = await deliverAndCatch("1815-12-10", () => {}, { path: [path], message });
    assert.ok(error instanceof InvalidPayloadError, `the delivery failed with ${error}`);
    assert.equal(error.violation, `${path}: ${expected}`);
    assert.equal(error.message, `Cannot accept data of '${URN}': ${path}: ${expected}`);
  });
}

/** Creates a cipher and a schema provider that both throw `state.error` while it is set. */
function fakeServices() {
  const state: { error?: Error | undefined; failures: number } = { failures: 0 };
  const callUnlessDown = <T>(call: () => T): T => {
    if (state.error === undefined) return call();
    state.failures++;
    throw state.error;
  };
  const cipher: Cipher = {
    encrypt: (plaintext) => callUnlessDown(() => aes.encrypt(plaintext)),
    decrypt: (text) =>
      callUnlessDown(() => aes.decrypt(text).catch(throwing(new Error("invalid ciphertext")))),
  };
  const provider: SchemaProvider = { schemaFor: () => callUnlessDown(() => SCHEMA) };
  return { state, cipher, provider };
}

type Services = ReturnType<typeof fakeServices>;

const OUTAGES: Readonly<Record<string, (services: Services) => Plugin>> = {
  "the key service": ({ cipher }) => gdpr({ schemas, cipher }),
  "the provider of gdpr()": ({ provider }) => gdpr({ schemas: provider, cipher: aes }),
  "the provider of schema()": ({ provider }) => schema(provider),
};

for (const [name, createPlugin] of Object.entries(OUTAGES)) {
  for (const phase of ["a delivery", "a handler's publish"]) {
    test(`an outage of ${name} during ${phase} costs the message no attempt`, async () => {
      const services = fakeServices();
      const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent: () => {} });
      const codes: unknown[] = [];
      // Record each failure, and end the outage so that the next delivery succeeds.
      bq.use((_ctx, next) =>
        next().catch((error) => {
          codes.push(error.code);
          services.state.error = undefined;
          throw error;
        })
      );
      bq.use(createPlugin(services));
      const attempts: number[] = [];
      const outageError = new Error("sealed");
      bq.handle(URN, async (data, ctx: HandlerContext) => {
        if (codes.length === 0) services.state.error = outageError;
        await ctx.publish(URN, data, { queue: "next" });
        attempts.push(ctx.attempt);
      });
      await bq.publish(URN, { secret: {} });

      // Outside a handler, publish() rejects with the service's own error.
      services.state.error = outageError;
      await assert.rejects(bq.publish(URN, { secret: {} }), (error) => error === outageError);

      // To reach the handler's publish, the delivery must succeed. The handler restarts the outage.
      if (phase !== "a delivery") services.state.error = undefined;
      const running = bq.run();
      try {
        await eventually(() => assert.equal(attempts.length, 1));
      } finally {
        await bq.close();
        await running;
      }
      assert.deepEqual(codes, ["dependency"]);
      assert.deepEqual(attempts, [1]);
    });
  }
}

/** Passes each wire value to the plugin in turn. Returns the error's code or "handled" for each. */
async function deliverEach(plugin: Plugin, secrets: readonly string[]): Promise<unknown[]> {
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

const validCiphertext = (): Promise<string> => aes.encrypt(new TextEncoder().encode("1"));
/** Valid base64 that is long enough to be a ciphertext, but does not decrypt. */
const BAD_CIPHERTEXT = "AbCd".repeat(12);

test("a value that a healthy key service rejects fails with decrypt_failed", async () => {
  const { cipher } = fakeServices();
  assert.deepEqual(await deliverEach(gdpr({ schemas, cipher }), [BAD_CIPHERTEXT]), [
    "decrypt_failed",
  ]);
});

test("acceptClear accepts plaintext, but not a ciphertext that a healthy key service rejects", async () => {
  const { cipher } = fakeServices();
  const lenient = gdpr({ schemas, cipher, acceptClear: true });
  assert.deepEqual(await deliverEach(lenient, [BAD_CIPHERTEXT, "Ada"]), [
    "decrypt_failed",
    "handled",
  ]);
});

test("a bad value fails with decrypt_failed even if the key service only permits decryption", async () => {
  const { cipher } = fakeServices();
  // The health check first decrypts the last valid ciphertext again, so it need not encrypt.
  const reader = gdpr({ schemas, cipher: { ...cipher, encrypt: throwing(new Error("denied")) } });
  assert.deepEqual(await deliverEach(reader, [await validCiphertext(), BAD_CIPHERTEXT]), [
    "handled",
    "decrypt_failed",
  ]);
});

test("one tenant's healthy key service does not hide a concurrent outage of another tenant's", async () => {
  const tenant = new AsyncLocalStorage<Cipher>();
  const working = fakeServices();
  const unavailable = fakeServices();
  unavailable.state.error = new Error("sealed");
  const cipher: Cipher = {
    encrypt: (plaintext) => tenant.getStore()!.encrypt(plaintext),
    decrypt: (text) =>
      Promise.resolve(tenant.getStore()!).then((tenantCipher) => tenantCipher.decrypt(text)),
  };
  const plugin = gdpr({ schemas, cipher });
  // This cipher rejects immediately, so that its health check starts first, and is still running
  // when the other tenant's cipher fails.
  const refusing: Cipher = {
    ...working.cipher,
    decrypt: (text) =>
      text === BAD_CIPHERTEXT ? Promise.reject(new Error("invalid")) : aes.decrypt(text),
  };
  const [badValue, outage] = await Promise.all(
    [refusing, unavailable.cipher].map((tenantCipher) =>
      tenant.run(tenantCipher, () => deliverEach(plugin, [BAD_CIPHERTEXT]))
    ),
  );
  assert.deepEqual({ badValue, outage }, { badValue: ["decrypt_failed"], outage: ["dependency"] });
});

const KEY_SERVICE_ERRORS = [
  { what: "ECONNREFUSED", fields: { code: "ECONNREFUSED" }, code: "dependency" },
  {
    what: "workerd's lost connection",
    fields: { message: "Network connection lost." },
    code: "dependency",
  },
  // A service may answer 500 for one bad value, whose message would then wait forever.
  { what: "status 500", fields: { status: 500 }, code: "decrypt_failed" },
];

for (const { what, fields, code } of KEY_SERVICE_ERRORS) {
  test(`${what} gives the code ${code} if the cipher can still decrypt other values`, async () => {
    const cause = Object.assign(new Error("no answer"), fields);
    const cipher: Cipher = {
      encrypt: (plaintext) => aes.encrypt(plaintext),
      decrypt: (text) => aes.decrypt(text).catch(throwing(new Error("no key", { cause }))),
    };
    const plugin = gdpr({ schemas, cipher, acceptClear: code === "dependency" });
    assert.deepEqual(await deliverEach(plugin, [await validCiphertext(), BAD_CIPHERTEXT]), [
      "handled",
      code,
    ]);
  });
}

test("a NonRetriableError from the schema provider does not count as an outage", async () => {
  const refusing = { schemaFor: throwing(new NonRetriableError("unknown URN")) };
  assert.deepEqual(await deliverEach(gdpr({ schemas: refusing, cipher: aes }), [BAD_CIPHERTEXT]), [
    "non_retriable",
  ]);
});

test("a misspelt mark in the worker's schema counts as an outage", async () => {
  const misspelt = mapProvider({ [URN]: { properties: { secret: { "x-gdpr-sensitiv": true } } } });
  const plugin = gdpr({ schemas: misspelt, cipher: aes, onWarning: () => {} });
  assert.deepEqual(await deliverEach(plugin, [await validCiphertext()]), ["dependency"]);
});

test("publish() redacts a marked value that the cipher's error quotes", async () => {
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
    const error = await deliverAndCatch(secret, throwing(new Error(`ung\\u00fcltig: "${quote}"`)));
    assert.equal(error.message, 'ung\\u00fcltig: "[redacted]"');
  });
}

test("a redacted Response keeps its status, and only the headers about retrying", async () => {
  const retryHeaders = { "retry-after": "30", "x-ratelimit-remaining": "0" };
  const headers = { ...retryHeaders, "set-cookie": "session=1" };
  const response = new Response(null, { status: 429, headers });
  const error = await deliverAndCatch(
    "Grace",
    throwing(Object.assign(new Error("Grace"), { response })),
  );
  const copy = error["response"] as Response;
  assert.equal(copy.status, 429);
  assert.equal(copy.ok, false);
  assert.deepEqual(Object.fromEntries(copy.headers), retryHeaders);
});

test("an error is not copied if only its response's Retry-After equals a value", async () => {
  const response = new Response(null, { status: 429, headers: { "retry-after": "3600" } });
  const thrown = Object.assign(new Error("busy"), { response });
  assert.equal(await deliverAndCatch(3600, throwing(thrown)), thrown);
});

test("Headers keep their class, with redacted names and values", async () => {
  const headers = new Headers({ "x-grace": "for Grace" });
  const error = await deliverAndCatch(
    "Grace",
    throwing(Object.assign(new Error("no"), { headers })),
  );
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
