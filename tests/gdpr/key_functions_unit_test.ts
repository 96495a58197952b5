/**
 * Tests the refusal of a `rateLimit.key` or `concurrency.key` function that reads an encrypted
 * field (`checkKeys`, which `gdpr/plugin.ts` calls).
 *
 * The worker computes these keys before decryption, so such a function gets ciphertext.
 *
 * @module
 * @level unit
 */

import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import type { KeyOf } from "@bq/core/types";
import assert from "node:assert/strict";
import { advanceUntilSettled, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });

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
        bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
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
