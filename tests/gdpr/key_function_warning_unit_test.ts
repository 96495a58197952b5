/**
 * Tests the warning about a `rateLimit.key` or `concurrency.key` function that reads an encrypted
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
import { URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });

const KEY_FUNCTIONS: readonly { what: string; key: KeyOf; warningCount: number }[] = [
  { what: "an encrypted field", key: ({ data }) => data["email"], warningCount: 1 },
  {
    what: "part of an encrypted field",
    key: ({ data }) => String(data["email"]).split("@")[1],
    warningCount: 1,
  },
  { what: "an unencrypted field", key: ({ data }) => data["id"], warningCount: 0 },
  { what: "a random value", key: () => crypto.randomUUID(), warningCount: 0 },
];

for (const { what, key, warningCount } of KEY_FUNCTIONS) {
  const options = {
    rateLimit: { max: 9, perMs: 1_000, key },
    concurrency: { max: 5, perKey: 2, key },
  };
  const outcome = warningCount === 0 ? "does not warn" : "warns once";
  for (const [option, value] of Object.entries(options)) {
    test(`the worker ${outcome} if ${option}.key returns ${what}`, () =>
      withClient({ [option]: value }, async ({ bq, seen }) => {
        bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
        bq.handle(URN, () => {});
        for (const id of [1, 2, 3]) await bq.publish(URN, { id, email: "ada@example.com" });
        assert.equal((await bq.consume({ waitMs: 0 })).handled, 3);
        const warnings = seen.of("warning");
        assert.deepEqual(warnings.map(({ code }) => code), Array(warningCount).fill("keyMissing"));
        for (const { message } of warnings) {
          assert.ok(message.includes(`'${option}.key' reads an encrypted`), message);
        }
        assert.doesNotMatch(JSON.stringify(warnings), /example\.com/);
      }));
  }
}
