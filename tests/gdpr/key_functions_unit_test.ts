/**
 * Tests the refusal of a key function of `rateLimit`, `concurrency` or `idempotent` that reads an
 * encrypted field (`internal/util/clear_keys.ts`).
 *
 * The worker computes these keys before decryption, so such a function gets ciphertext.
 *
 * @module
 * @level unit
 */

import type { HandlerContext, JsonObject, Plugin } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { mapProvider } from "@bq/core/schema";
import type { KeyOf } from "@bq/core/types";
import assert from "node:assert/strict";
import { advanceUntilSettled, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const MARK = { "x-gdpr-sensitive": true };
const schemas = mapProvider({ [URN]: { properties: { email: MARK, name: MARK } } });
const encryption = (): Plugin => gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) });

const KEY_FUNCTIONS: readonly { what: string; key: KeyOf; isRefused: boolean }[] = [
  { what: "an encrypted field", key: ({ data }) => data["email"], isRefused: true },
  {
    what: "part of an encrypted field",
    key: ({ data }) => String(data["email"]).split("@")[1],
    isRefused: true,
  },
  { what: "an unencrypted field", key: ({ data }) => data["id"], isRefused: false },
  { what: "a random value", key: () => crypto.randomUUID(), isRefused: false },
];

for (const { what, key, isRefused } of KEY_FUNCTIONS) {
  const options = {
    rateLimit: { max: 9, perMs: 1_000, key },
    concurrency: { max: 5, perKey: 2, key },
  };
  const outcome = isRefused ? "runs no message, and loses none," : "runs every message";
  for (const [option, value] of Object.entries(options)) {
    test(`the worker ${outcome} if ${option}.key returns ${what}`, () =>
      withClient({ [option]: value }, async ({ bq, clock, seen }) => {
        bq.use(encryption());
        bq.handle(URN, () => {});
        for (const id of [1, 2, 3]) await bq.publish(URN, { id, email: "ada@example.com" });
        const { handled } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.equal(handled, isRefused ? 0 : 3);
        assert.equal((await bq.size()).ready, isRefused ? 3 : 0);
        const errors = seen.of("dependencyFailed").map(({ error }) => String(error));
        assert.equal(errors.length > 0, isRefused);
        for (const error of errors) {
          assert.ok(error.includes(`'${option}.key' reads an encrypted`), error);
          assert.doesNotMatch(error, /example\.com/);
        }
      }));
  }
}

const OPTIONAL_KEYS: Readonly<Record<string, KeyOf>> = {
  "alone": ({ data }) => data["email"],
  "with a fallback": ({ data }) => data["email"] ?? "nobody",
  "in a template": ({ data }) => `to:${data["email"]}`,
};

for (const [how, key] of Object.entries(OPTIONAL_KEYS)) {
  test(`a rate limit on an optional encrypted field, ${how}, is refused once the field comes`, () =>
    withClient({ rateLimit: { max: 5, perMs: 60_000, key } }, async ({ bq, clock, seen }) => {
      let starts = 0;
      bq.use(encryption()).handle(URN, () => void starts++);
      await bq.publish(URN, { name: "Ada" });
      for (let n = 0; n < 60; n++) await bq.publish(URN, { name: "Ada", email: "ada@example.com" });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(starts, 1);
      assert.equal((await bq.size()).ready, 60);
      assert.match(String(seen.of("dependencyFailed")[0]?.error), /'rateLimit.key' reads an encr/);
    }));
}

test("a limit's clear key is compared for the first message only", async () => {
  let calls = 0;
  const key: KeyOf = ({ data }) => (calls++, data["id"]);
  await withClient({ concurrency: { max: 1, perKey: 1, key } }, async ({ bq, clock }) => {
    bq.use(encryption()).handle(URN, () => {});
    for (let id = 0; id < 20; id++) await bq.publish(URN, { id, email: "ada@example.com" });
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 20);
    assert.equal(calls, 20 + 2);
  });
});

const once = (key: (data: JsonObject, ctx: HandlerContext) => unknown): Plugin =>
  idempotent(new InMemoryStore(), { key: (ctx) => `to:${key(ctx.data as JsonObject, ctx)}` });
const byEmail = (): Plugin => once((data) => data["email"]);
const byId = (): Plugin => once((data) => data["id"]);
const callsNextTwice: Plugin = {
  name: "twice",
  handle: (_, next) => next().catch(() => next()),
};
const convertsId: Plugin = {
  name: "ids",
  handle(ctx, next): Promise<void> {
    const data = ctx.data as JsonObject;
    return next({ ...data, id: new OrderId(data["id"]) });
  },
};

class OrderId {
  readonly value: unknown;
  /** A cycle, as in an ORM's entity. */
  readonly self: OrderId = this;
  constructor(value: unknown) {
    this.value = value;
  }
  toString(): string {
    return `order-${this.value}`;
  }
  toCode(): string {
    return Number(this.value).toString(16);
  }
}

const IDEMPOTENCY_SETUPS: readonly [what: string, plugins: () => Plugin[], runs: number][] = [
  ["an encrypted field", () => [byEmail(), encryption()], 0],
  ["the whole payload", () => [once((data) => JSON.stringify(data)), encryption()], 0],
  ["an encrypted field, outside another", () => [byEmail(), byId(), encryption()], 0],
  ["the envelope", () => [once((_, ctx) => ctx.envelope.data["email"]), encryption()], 0],
  ["an unencrypted field", () => [byId(), encryption()], 1],
  ["an unencrypted field that becomes an instance", () => [byId(), convertsId, encryption()], 1],
  ["a middleware's instance", () => [convertsId, byId(), encryption()], 1],
  [
    "a method of a middleware's instance",
    () => [convertsId, once((data) => (data["id"] as unknown as OrderId).toCode()), encryption()],
    1,
  ],
  [
    "a method of an instance and an encrypted field",
    () => [
      convertsId,
      once((data) => `${(data["id"] as unknown as OrderId).toCode()}:${data["email"]}`),
      encryption(),
    ],
    0,
  ],
  [
    "an instance and an encrypted field",
    () => [convertsId, once((data) => `${data["id"]}:${data["email"]}`), encryption()],
    0,
  ],
  ["a decrypted field", () => [encryption(), byEmail()], 1],
];

for (const [what, plugins, expectedRuns] of IDEMPOTENCY_SETUPS) {
  const outcome = expectedRuns === 0 ? "runs no message, and loses none" : "skips the duplicates";
  test(`idempotent() with a key from ${what} ${outcome}`, () =>
    withClient({}, async ({ bq, clock, seen }) => {
      let runs = 0;
      for (const plugin of plugins()) bq.use(plugin);
      bq.handle(URN, () => void runs++);
      for (let n = 0; n < 3; n++) await bq.publish(URN, { id: 7, email: "ada@example.com" });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(runs, expectedRuns);
      assert.equal((await bq.size()).ready, expectedRuns === 0 ? 3 : 0);
      const errors = seen.of("dependencyFailed").map(({ error }) => String(error));
      assert.equal(errors.length > 0, expectedRuns === 0);
      for (const error of errors) {
        assert.match(error, /'key' of idempotent\(\) reads an encrypted field/);
        assert.doesNotMatch(error, /example\.com/);
      }
    }));
}

test("a key from a decrypted field is accepted when a middleware retries the decryption", () =>
  withClient({}, async ({ bq, clock }) => {
    let runs = 0;
    bq.use(callsNextTwice).use(encryption()).use(byEmail()).handle(URN, () => {
      if (++runs === 1) throw new Error("busy");
    });
    await bq.publish(URN, { email: "ada@example.com" });
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 1);
    assert.equal(runs, 2);
  }));
