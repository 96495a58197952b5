/**
 * Tests keys that are _incomplete_, such as `order:undefined`, on every store
 * (`features/idempotency/identity.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  DependencyError,
  type HandlerContext,
  type JsonObject,
  memory,
} from "@bq/core";
import { AesGcmCipher, type Cipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore, type SqlStore, withTransaction } from "@bq/core/idempotency";
import { mapProvider } from "@bq/core/schema";
import { bytes } from "../../fixtures/bytes.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { storesOfFile } from "./stores.ts";

type Key = (ctx: HandlerContext) => string;
type Deliver = (id: string | undefined, data?: JsonObject) => Promise<"ran" | "skipped" | "dead">;

const dataOf = (ctx: HandlerContext): JsonObject => ctx.data as JsonObject;
const orderKey: Key = (ctx) => `order:${dataOf(ctx)["orderId"]}`;

/** Runs `check` with a client on which `register` has installed the given handler. */
async function withWorker(
  register: (bq: BabelQueue, handler: () => void) => unknown,
  check: (deliver: Deliver, bq: BabelQueue) => Promise<void>,
): Promise<void> {
  const bq = new BabelQueue(memory(), { queue: "shop", deadLetter: true, onEvent() {} });
  let runs = 0;
  register(bq, () => void runs++);
  const deliver: Deliver = async (id, data = {}) => {
    runs = 0;
    const meta = { id, queue: "shop", lang: "php", schema_version: 1, created_at: 1 };
    const envelope = { job: URN, trace_id: crypto.randomUUID(), data, meta, attempts: 0 };
    await bq.publishRaw("shop", bytes(JSON.stringify(envelope)));
    const { deadLettered } = await bq.consume({ waitMs: 0 });
    return runs > 0 ? "ran" : deadLettered > 0 ? "dead" : "skipped";
  };
  await check(deliver, bq).finally(() => bq.close());
}

async function assertCountsForOneMessage(deliver: Deliver, bq: BabelQueue): Promise<void> {
  assert.equal(await deliver("a"), "ran");
  assert.equal(await deliver("a"), "skipped");
  assert.equal(await deliver("b"), "dead");
  assert.equal(await deliver("a"), "skipped");
  assert.equal(await deliver("c", { orderId: 7 }), "ran");
  assert.equal(await deliver("d", { orderId: 7 }), "skipped");
  const [letter] = await Array.fromAsync(bq.peek("shop.dlq"));
  const text = new TextDecoder().decode(letter!.body);
  assert.match(text, /contains 'undefined'.*If a part is optional, add \?\?/);
  assert.doesNotMatch(text, /order:/);
}

const options = { key: orderKey };
const SETUPS = {
  "idempotent": (store: SqlStore, bq: BabelQueue, handler: () => void) =>
    bq.use(idempotent(store, options)).handle(URN, handler),
  "withTransaction": (store: SqlStore, bq: BabelQueue, handler: () => void) =>
    bq.handle(URN, withTransaction(store, handler, options)),
  "withTransaction inside idempotent": (store: SqlStore, bq: BabelQueue, handler: () => void) =>
    bq.use(idempotent(store, options)).handle(URN, withTransaction(store, handler)),
};

for (const { name, ignore, open } of await storesOfFile()) {
  for (const [what, register] of Object.entries(SETUPS)) {
    if (what !== "idempotent" && !name.startsWith("sql")) continue;
    test(`${name}: an incomplete key of ${what} counts for one message`, async () => {
      const { store, close } = await open();
      await withWorker(
        (bq, handler) => register(store as SqlStore, bq, handler),
        assertCountsForOneMessage,
      ).finally(close);
    }, { ignore });
  }
}

function withKey(key: Key, check: (deliver: Deliver) => Promise<void>): Promise<void> {
  const plugin = idempotent(new InMemoryStore(), { key });
  return withWorker((bq, handler) => bq.use(plugin).handle(URN, handler), check);
}

test("a key that prints an object is incomplete", () =>
  withKey(orderKey, async (deliver) => {
    assert.equal(await deliver("a", { orderId: { id: 1 } }), "ran");
    assert.equal(await deliver("b", { orderId: { id: 2 } }), "dead");
  }));

test("under an incomplete key, messages without an id are told apart by their data", () =>
  withKey(orderKey, async (deliver) => {
    assert.equal(await deliver(undefined, { order_id: 1 }), "ran");
    assert.equal(await deliver(undefined, { order_id: 1 }), "skipped");
    assert.equal(await deliver(undefined, { order_id: 2 }), "dead");
  }));

const textKey: Key = (ctx) => `alert:${dataOf(ctx)["text"]}`;

for (
  const { what, key, data, repeat } of [
    {
      what: "a payload's text that contains 'undefined'",
      key: textKey,
      data: { text: "Call to undefined method" },
      repeat: "skipped",
    },
    {
      what: "a payload's text that contains '[object Object]'",
      key: textKey,
      data: { text: "Unexpected [object Object]" },
      repeat: "skipped",
    },
    {
      what: "JSON with such a text, escaped and nested",
      key: (ctx: HandlerContext) => JSON.stringify(ctx.data),
      data: { errors: [{ text: 'x is "undefined"\n' }, { text: "is undefined" }] },
      repeat: "skipped",
    },
    {
      what: "a payload's text that is only 'undefined'",
      key: textKey,
      data: { text: "undefined" },
      repeat: "dead",
    },
    {
      what: "a publisher's own template with a missing field",
      key: textKey,
      data: { text: "order:undefined" },
      repeat: "dead",
    },
    {
      what: "a publisher's own template with an object",
      key: textKey,
      data: { text: "order:[object Object]" },
      repeat: "dead",
    },
    {
      what: "a sentence with 'undefined' and a missing field",
      key: (ctx: HandlerContext) => `${textKey(ctx)}:${orderKey(ctx)}`,
      data: { text: "Call to undefined method" },
      repeat: "dead",
    },
  ]
) {
  test(`under a key made of ${what}, a second message is ${repeat}`, () =>
    withKey(key, async (deliver) => {
      assert.equal(await deliver("a", data), "ran");
      assert.equal(await deliver("b", data), repeat);
    }));
}

for (
  const { text, other } of [
    { text: null, other: "dead" },
    { text: "NaN", other: "dead" },
    { text: "Invalid Date", other: "dead" },
    { text: "north_null", other: "dead" },
    { text: "day:Invalid Date", other: "dead" },
    { text: "annulled", other: "skipped" },
    { text: "q7NaNx", other: "skipped" },
    { text: "Cannot read properties of null", other: "skipped" },
    { text: "Got an Invalid Date", other: "skipped" },
  ]
) {
  test(`under the key 'alert:${text}', an equal payload is skipped, and another is ${other}`, () =>
    withKey(textKey, async (deliver) => {
      assert.equal(await deliver("a", { text, order: { id: 1, shop: 2 } }), "ran");
      assert.equal(await deliver("b", { order: { shop: 2, id: 1 }, text }), "skipped");
      assert.equal(await deliver("c", { text, order: { id: 3, shop: 2 } }), other);
    }));
}

const aes = new AesGcmCipher(new Uint8Array(32));
const schemas = mapProvider({ [URN]: { properties: { payer: { "x-gdpr-sensitive": true } } } });

/** Returns a payload whose key is `order:null`. Each call gives another ciphertext. */
async function encryptedOrder(payerJson: string): Promise<JsonObject> {
  return { orderId: null, payer: await aes.encrypt(new TextEncoder().encode(payerJson)) };
}

function withLaterGdpr(cipher: Cipher, check: (deliver: Deliver) => Promise<void>): Promise<void> {
  return withWorker((bq, handler) => {
    bq.use(idempotent(new InMemoryStore(), options)).use(gdpr({ schemas, cipher }));
    bq.handle(URN, handler);
  }, check);
}

for (
  const { first, second, outcome } of [
    { first: '"ada"', second: '"ada"', outcome: "skipped" },
    { first: '"ada"', second: '"bob"', outcome: "dead" },
    { first: '{"a":1,"b":2}', second: '{"b":2.0,"a":1}', outcome: "skipped" },
    { first: "9007199254740992", second: "9007199254740993", outcome: "dead" },
  ]
) {
  test(`under a key with null, an encrypted ${second} after ${first} is ${outcome}`, () =>
    withLaterGdpr(aes, async (deliver) => {
      assert.equal(await deliver("a", await encryptedOrder(first)), "ran");
      assert.equal(await deliver("b", await encryptedOrder(second)), outcome);
    }));
}

test("under a key with null, a message that was marked by its ciphertext is skipped", async () => {
  const store = new InMemoryStore();
  const order = await encryptedOrder('"ada"');
  await withWorker(
    (bq, handler) => bq.use(idempotent(store, options)).handle(URN, handler),
    async (deliver) => assert.equal(await deliver("a", order), "ran"),
  );
  await withWorker(
    (bq, handler) =>
      bq.use(idempotent(store, options)).use(gdpr({ schemas, cipher: aes })).handle(URN, handler),
    async (deliver) => assert.equal(await deliver("a", order), "skipped"),
  );
});

for (
  const { what, hasOuterMiddleware } of [
    { what: "a later wrapper", hasOuterMiddleware: false },
    { what: "a later wrapper inside the user's middleware", hasOuterMiddleware: true },
  ]
) {
  test(`under a key with null, a message runs once if only ${what} can decrypt it`, () => {
    let selectedKey: Cipher | undefined;
    const cipher: Cipher = {
      encrypt: (plaintext) => selectedKey!.encrypt(plaintext),
      decrypt: (ciphertext) => selectedKey!.decrypt(ciphertext),
    };
    return withWorker((bq, handler) => {
      if (hasOuterMiddleware) bq.use((_, next) => next());
      bq.use(idempotent(new InMemoryStore(), options));
      bq.use(async (_, next) => {
        selectedKey = aes;
        await next();
        selectedKey = undefined;
      });
      bq.use(gdpr({ schemas, cipher })).handle(URN, handler);
    }, async (deliver) => {
      const order = await encryptedOrder('"ada"');
      assert.equal(await deliver("a", order), "ran");
      assert.equal(await deliver("a", order), "skipped");
      assert.equal(await deliver("b", await encryptedOrder('"bob"')), "dead");
    });
  });
}

for (const outage of [new Error("connect ECONNREFUSED"), new DependencyError("no key service")]) {
  test(`under a key with null, a redelivery waits out '${outage.message}'`, () => {
    const failures: Error[] = [];
    const cipher: Cipher = {
      encrypt: (plaintext) => aes.encrypt(plaintext),
      decrypt: (ciphertext) =>
        failures.length > 0 ? Promise.reject(failures.pop()) : aes.decrypt(ciphertext),
    };
    return withLaterGdpr(cipher, async (deliver) => {
      const order = await encryptedOrder('"ada"');
      assert.equal(await deliver("a", order), "ran");
      failures.push(outage);
      assert.equal(await deliver("a", order), "skipped");
      assert.deepEqual(failures, []);
    });
  });
}

test("under a key with null, a redelivery waits out a cipher's unknown error", () => {
  // The decryption fails, and so do both calls of the health check that follows it.
  let remainingFailures = 0;
  const unlessDown = <T>(call: () => Promise<T>): Promise<T> =>
    remainingFailures-- > 0 ? Promise.reject(new Error("the vault is sealed")) : call();
  const cipher: Cipher = {
    encrypt: (plaintext) => unlessDown(() => aes.encrypt(plaintext)),
    decrypt: (ciphertext) => unlessDown(() => aes.decrypt(ciphertext)),
  };
  return withLaterGdpr(cipher, async (deliver) => {
    const order = await encryptedOrder('"ada"');
    assert.equal(await deliver("a", order), "ran");
    remainingFailures = 3;
    assert.equal(await deliver("a", order), "skipped");
    assert.ok(remainingFailures < 0, "the redelivery was not decrypted after the outage");
  });
});

test("under a key with null, an earlier gdpr() decrypts each message only once", () => {
  let decryptions = 0;
  const cipher: Cipher = {
    encrypt: (plaintext) => aes.encrypt(plaintext),
    decrypt: (ciphertext) => (decryptions++, aes.decrypt(ciphertext)),
  };
  return withWorker((bq, handler) => {
    bq.use(gdpr({ schemas, cipher })).use(idempotent(new InMemoryStore(), options));
    bq.handle(URN, handler);
  }, async (deliver) => {
    assert.equal(await deliver("a", await encryptedOrder('"ada"')), "ran");
    assert.equal(await deliver("b", await encryptedOrder('"ada"')), "skipped");
    assert.equal(decryptions, 2);
  });
});
