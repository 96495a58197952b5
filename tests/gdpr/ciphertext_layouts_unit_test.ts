/**
 * Tests the two ciphertext layouts that `gdpr/cipher.ts` decrypts.
 *
 * _Our layout_ is the nonce (12 bytes), the encrypted bytes, and the authentication tag (16 bytes).
 * In _PHP's layout_, the tag comes directly after the nonce.
 *
 * @module
 * @level unit
 */

import { AesGcmCipher, keyRing } from "@bq/core/gdpr";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";

const keyFilledWith = (byte: number) => new Uint8Array(32).fill(byte);
const keys = { new: keyFilledWith(1), old: keyFilledWith(2), oldest: keyFilledWith(3) };
const ring = keyRing({ current: "new", keys });

function toPhpLayout(ours: string): string {
  const raw = atob(ours);
  const nonce = raw.slice(0, 12);
  const encrypted = raw.slice(12, -16);
  const tag = raw.slice(-16);
  return btoa(nonce + tag + encrypted);
}

for (const [keyName, key] of Object.entries(keys)) {
  for (const length of [0, 1, 15, 16, 17, 1_000]) {
    test(`AesGcmCipher and keyRing() decrypt ${length} bytes in PHP's layout, with the ${keyName} key`, async () => {
      const cipher = new AesGcmCipher(key);
      const plaintext = Uint8Array.from({ length }, (_, index) => index);
      const ciphertext = toPhpLayout(await cipher.encrypt(plaintext));
      assert.deepEqual(await cipher.decrypt(ciphertext), plaintext);
      assert.deepEqual(await ring.decrypt(ciphertext), plaintext);
    });
  }
}

test("decrypt() rejects a ciphertext in PHP's layout if the key is wrong or any byte has changed", async () => {
  const ciphertext = toPhpLayout(await ring.encrypt(new Uint8Array(20)));
  await assert.rejects(new AesGcmCipher(keyFilledWith(9)).decrypt(ciphertext), {
    name: "DecryptError",
  });
  const raw = [...atob(ciphertext)];
  for (const [index, byte] of raw.entries()) {
    const changed = btoa(raw.with(index, String.fromCharCode(byte.charCodeAt(0) ^ 1)).join(""));
    await assert.rejects(
      async () => await ring.decrypt(changed),
      { name: "DecryptError" },
      `expected a DecryptError after changing byte ${index}`,
    );
  }
});

test("a key ring tries each key only once until one fits, for a ciphertext in our layout", async () => {
  const decrypt = crypto.subtle.decrypt.bind(crypto.subtle);
  const callsByKey: Record<string, number> = {};
  let calls = 0;
  crypto.subtle.decrypt = (...args) => {
    calls++;
    return decrypt(...args);
  };
  try {
    for (const [keyName, key] of Object.entries(keys)) {
      calls = 0;
      await ring.decrypt(await new AesGcmCipher(key).encrypt(new Uint8Array(20)));
      callsByKey[keyName] = calls;
    }
  } finally {
    Reflect.deleteProperty(crypto.subtle, "decrypt");
  }
  assert.deepEqual(callsByKey, { new: 1, old: 2, oldest: 3 });
});
