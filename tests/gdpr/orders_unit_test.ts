/**
 * The two orders of a ciphertext: ours with the tag at its end, and PHP's with the tag after the nonce.
 *
 * @module
 * @level unit
 */

import { AesGcmCipher, keyRing } from "@bq/core/gdpr";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";

const keyOf = (byte: number) => new Uint8Array(32).fill(byte);
const keys = { new: keyOf(1), old: keyOf(2), oldest: keyOf(3) };
const ring = keyRing({ current: "new", keys });

function inPhpOrder(ours: string): string {
  const raw = atob(ours);
  return btoa(raw.slice(0, 12) + raw.slice(-16) + raw.slice(12, -16));
}

test("a cipher and each key of a ring read PHP's order, at any length", async () => {
  for (const key of Object.values(keys)) {
    for (const length of [0, 1, 15, 16, 17, 1_000]) {
      const cipher = new AesGcmCipher(key);
      const plain = Uint8Array.from({ length }, (_, at) => at);
      const value = inPhpOrder(await cipher.encrypt(plain));
      assert.deepEqual(await cipher.decrypt(value), plain);
      assert.deepEqual(await ring.decrypt(value), plain);
    }
  }
});

test("in PHP's order a wrong key and each changed byte fail", async () => {
  const value = inPhpOrder(await ring.encrypt(new Uint8Array(20)));
  await assert.rejects(new AesGcmCipher(keyOf(9)).decrypt(value), { name: "DecryptError" });
  const raw = [...atob(value)];
  for (const [at, byte] of raw.entries()) {
    const changed = btoa(raw.with(at, String.fromCharCode(byte.charCodeAt(0) ^ 1)).join(""));
    await assert.rejects(async () => await ring.decrypt(changed), { name: "DecryptError" });
  }
});

test("a value in our order takes one decryption for each key up to its own", async () => {
  const decrypt = crypto.subtle.decrypt.bind(crypto.subtle);
  const counts: number[] = [];
  let calls = 0;
  crypto.subtle.decrypt = (...given) => (calls++, decrypt(...given));
  try {
    for (const key of Object.values(keys)) {
      calls = 0;
      await ring.decrypt(await new AesGcmCipher(key).encrypt(new Uint8Array(20)));
      counts.push(calls);
    }
  } finally {
    Reflect.deleteProperty(crypto.subtle, "decrypt");
  }
  assert.deepEqual(counts, [1, 2, 3]);
});
