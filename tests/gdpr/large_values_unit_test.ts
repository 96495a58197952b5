/**
 * Tests that the ciphers of `gdpr/cipher.ts` take a value as large as a job's largest result.
 *
 * @module
 * @level unit
 * @portable long
 */

import { DecryptError } from "@bq/core";
import { AesGcmCipher, keyRing } from "@bq/core/gdpr";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";

const keys = { new: new Uint8Array(32).fill(1), old: new Uint8Array(32).fill(2) };
const MEBIBYTE = new Uint8Array(2 ** 20).map((_, index) => index % 251);

test("AesGcmCipher encrypts and decrypts 1 MiB", async () => {
  const cipher = new AesGcmCipher(keys.new);

  assert.deepEqual(await cipher.decrypt(await cipher.encrypt(MEBIBYTE)), MEBIBYTE);
});

test("keyRing() decrypts 1 MiB that was encrypted with an older key", async () => {
  const ciphertext = await keyRing({ current: "old", keys }).encrypt(MEBIBYTE);

  assert.deepEqual(await keyRing({ current: "new", keys }).decrypt(ciphertext), MEBIBYTE);
});

test("AesGcmCipher rejects 1 MiB that was encrypted with another key", async () => {
  const ciphertext = await new AesGcmCipher(keys.old).encrypt(MEBIBYTE);

  await assert.rejects(new AesGcmCipher(keys.new).decrypt(ciphertext), DecryptError);
});
