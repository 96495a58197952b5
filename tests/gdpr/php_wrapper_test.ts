/**
 * The manual's wrapper for PHP's cipher, on real PHP with a stand-in for the SDK's class.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { AesGcmCipher } from "@bq/core/gdpr";
import { test } from "../fixtures/harness.ts";
import { absentLaravel } from "../fixtures/interop/laravel.ts";
import { codeOfManual } from "../fixtures/interop/manual.ts";
import { runPhp } from "../fixtures/interop/php.ts";

const ignore = await absentLaravel();
const code = codeOfManual("reference", "Encryption in PHP", "php");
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
/** JSON of each type, every length around those of nonce and tag, and a long text. */
const TEXTS: readonly string[] = [
  ...[...SCALARS, ...CONTAINERS].map((value) => JSON.stringify(value)),
  ...Array.from({ length: 50 }, (_, length) => "x".repeat(length)),
  "long ".repeat(20_000),
];

const keyOf = (size: number, fill = 7): string => Buffer.alloc(size, fill).toString("base64");

/** Returns PHP's result for each value: null where it throws `CipherException`. */
function php(
  op: "encrypt" | "decrypt",
  key: string,
  values: readonly (string | null)[],
  { wrapped = true } = {},
): (string | null)[] {
  return JSON.parse(runPhp("cipher.php", { code, key, wrapped, op, values }));
}

for (const size of [16, 24, 32]) {
  const key = keyOf(size);

  test(`PHP reads our values only with the wrapper, with a key of ${size} bytes`, async () => {
    const cipher = new AesGcmCipher(key);
    const ours = await Promise.all(TEXTS.map((text) => cipher.encrypt(Buffer.from(text))));
    assert.deepEqual(php("decrypt", key, ours), TEXTS);
    // Without encrypted bytes, both orders are the same.
    const refused = TEXTS.map((text) => text === "" ? "" : null);
    assert.deepEqual(php("decrypt", key, ours, { wrapped: false }), refused);
  }, { ignore });

  for (const wrapped of [true, false]) {
    const writer = wrapped ? "the wrapper" : "PHP alone";
    test(`we and the wrapper read what ${writer} writes, with a key of ${size} bytes`, async () => {
      const cipher = new AesGcmCipher(key);
      const theirs = php("encrypt", key, TEXTS, { wrapped });
      const clear = await Promise.all(theirs.map((value) => cipher.decrypt(value!)));
      assert.deepEqual(clear.map((bytes) => new TextDecoder().decode(bytes)), TEXTS);
      assert.deepEqual(php("decrypt", key, theirs), TEXTS);
    }, { ignore });
  }
}

test("the wrapper writes the tag last, for readers that know only that order", async () => {
  const raw = Buffer.from(keyOf(32), "base64");
  const key = await crypto.subtle.importKey("raw", raw, "AES-GCM", false, ["decrypt"]);
  for (const [index, value] of php("encrypt", keyOf(32), TEXTS).entries()) {
    const bytes = Buffer.from(value!, "base64");
    const iv = bytes.subarray(0, 12);
    const clear = await crypto.subtle.decrypt({ name: "AES-GCM", iv }, key, bytes.subarray(12));
    assert.equal(new TextDecoder().decode(clear), TEXTS[index]);
  }
}, { ignore });

test("the wrapper refuses a wrong key, a changed byte, a cut value and clear text", async () => {
  const value = await new AesGcmCipher(keyOf(32)).encrypt(Buffer.from('"ada@example.com"'));
  assert.deepEqual(php("decrypt", keyOf(32, 8), [value]), [null]);

  const bytes = Buffer.from(value, "base64");
  const damaged = [...bytes]
    .flatMap((byte, index) => [bytes.with(index, byte ^ 1), bytes.subarray(0, index)])
    .map((one) => Buffer.from(one).toString("base64"));
  const values = [...damaged, `${value}!`, "ada@example.com"];
  assert.deepEqual(php("decrypt", keyOf(32), values), values.map(() => null));
}, { ignore });
