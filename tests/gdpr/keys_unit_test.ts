/**
 * The warning about a key function that reads an encrypted field.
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

const KEYS: Record<string, [key: KeyOf, warnings: number]> = {
  "an encrypted field": [({ data }) => data["email"], 1],
  "a part of an encrypted field": [({ data }) => String(data["email"]).split("@")[1], 1],
  "a clear field": [({ data }) => data["id"], 0],
  "chance": [() => crypto.randomUUID(), 0],
};

for (const [name, [key, count]] of Object.entries(KEYS)) {
  const all = { rateLimit: { max: 9, perMs: 1_000, key }, concurrency: { max: 5, perKey: 2, key } };
  for (const [option, value] of Object.entries(all)) {
    test(`${option}: a key from ${name} gives ${count} warnings`, () =>
      withClient({ [option]: value }, async ({ bq, seen }) => {
        bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
        bq.handle(URN, () => {});
        for (const id of [1, 2, 3]) await bq.publish(URN, { id, email: "ada@example.com" });
        assert.equal((await bq.consume({ waitMs: 0 })).handled, 3);
        const warnings = seen.of("warning");
        assert.deepEqual(warnings.map(({ code }) => code), Array(count).fill("keyMissing"));
        for (const { message } of warnings) {
          assert.ok(message.includes(`'${option}.key' reads an encrypted`));
        }
        assert.doesNotMatch(JSON.stringify(warnings), /example\.com/);
      }));
  }
}
