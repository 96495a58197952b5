/**
 * Tests the PHP code in `examples/other_languages/tag_last_cipher.php` against
 * `AesGcmCipher` (`gdpr/cipher.ts`). It runs on real PHP, with a stand-in for the SDK's cipher.
 *
 * PHP's cipher puts the authentication tag before the encrypted bytes, and `AesGcmCipher` puts it
 * last. The example's _wrapper_ around PHP's cipher reads both layouts, and writes the tag last.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { AesGcmCipher } from "@bq/core/gdpr";
import { test } from "../fixtures/harness.ts";
import { absentLaravel } from "../fixtures/interop/laravel.ts";
import { codeOfExample } from "../fixtures/interop/manual.ts";
import { runPhp } from "../fixtures/interop/php.ts";

const ignore = await absentLaravel();
const code = codeOfExample("tag_last_cipher.php");
const SCALARS: readonly unknown[] = [
  null,
  true,
  0,
  -1.5,
  1e21,
  "",
  "Zoë 東京 🙂",
  '\0\n"\\/\u2028',
];
const CONTAINERS: readonly unknown[] = [[], {}, [1, [null]], { address: { lines: ["a", "b"] } }];
/** JSON of each type, every length from 0 to beyond a nonce and tag (28 bytes), and a long text. */
const TEXTS: readonly string[] = [
  ...[...SCALARS, ...CONTAINERS].map((value) => JSON.stringify(value)),
  ...Array.from({ length: 50 }, (_, length) => "x".repeat(length)),
  "long ".repeat(20_000),
];

const base64Key = (size: number, fill = 7): string => Buffer.alloc(size, fill).toString("base64");

/** Returns PHP's result for each value: null where it throws `CipherException`. */
function runPhpCipher(
  op: "encrypt" | "decrypt",
  key: string,
  values: readonly (string | null)[],
  { wrapped = true } = {},
): (string | null)[] {
  return JSON.parse(runPhp("cipher.php", { code, key, wrapped, op, values }));
}

for (const size of [16, 24, 32]) {
  const key = base64Key(size);

  test(
    `PHP decrypts AesGcmCipher's output only with the wrapper, with a ${size}-byte key`,
    async () => {
      const cipher = new AesGcmCipher(key);
      const ciphertexts = await Promise.all(TEXTS.map((text) => cipher.encrypt(Buffer.from(text))));
      assert.deepEqual(runPhpCipher("decrypt", key, ciphertexts), TEXTS);
      // An empty text has no encrypted bytes, so its two layouts are identical.
      const expectedWithoutWrapper = TEXTS.map((text) => text === "" ? "" : null);
      assert.deepEqual(
        runPhpCipher("decrypt", key, ciphertexts, { wrapped: false }),
        expectedWithoutWrapper,
      );
    },
    { ignore },
  );

  for (const wrapped of [true, false]) {
    const writer = wrapped ? "the wrapper" : "unwrapped PHP";
    test(
      `AesGcmCipher and the wrapper decrypt what ${writer} encrypts, with a ${size}-byte key`,
      async () => {
        const cipher = new AesGcmCipher(key);
        const ciphertexts = runPhpCipher("encrypt", key, TEXTS, { wrapped });
        const decrypted = await Promise.all(ciphertexts.map((value) => cipher.decrypt(value!)));
        assert.deepEqual(decrypted.map((bytes) => new TextDecoder().decode(bytes)), TEXTS);
        assert.deepEqual(runPhpCipher("decrypt", key, ciphertexts), TEXTS);
      },
      { ignore },
    );
  }
}

test("the wrapper writes the tag last, so plain WebCrypto can decrypt its output", async () => {
  const raw = Buffer.from(base64Key(32), "base64");
  const key = await crypto.subtle.importKey("raw", raw, "AES-GCM", false, ["decrypt"]);
  for (const [index, value] of runPhpCipher("encrypt", base64Key(32), TEXTS).entries()) {
    const bytes = Buffer.from(value!, "base64");
    const iv = bytes.subarray(0, 12);
    const decrypted = await crypto.subtle.decrypt({ name: "AES-GCM", iv }, key, bytes.subarray(12));
    assert.equal(new TextDecoder().decode(decrypted), TEXTS[index]);
  }
}, { ignore });

test(
  "the wrapper rejects a wrong key, a modified or truncated ciphertext, and plaintext",
  async () => {
    const value = await new AesGcmCipher(base64Key(32)).encrypt(Buffer.from('"ada@example.com"'));
    assert.deepEqual(runPhpCipher("decrypt", base64Key(32, 8), [value]), [null]);

    const bytes = Buffer.from(value, "base64");
    const damaged = [...bytes]
      .flatMap((byte, index) => [bytes.with(index, byte ^ 1), bytes.subarray(0, index)])
      .map((variant) => Buffer.from(variant).toString("base64"));
    const values = [...damaged, `${value}!`, "ada@example.com"];
    assert.deepEqual(runPhpCipher("decrypt", base64Key(32), values), values.map(() => null));
  },
  { ignore },
);
