/**
 * Tests the functions of `@bq/core/gdpr` that need no client: `protect` and `unprotect`
 * (`gdpr/protect.ts`), the ciphers (`gdpr/cipher.ts`), and `mask` and `audit` (`gdpr/mask.ts`).
 *
 * A field is _marked_ if its schema has `x-gdpr-sensitive`.
 * Contract: C259, C262, C263, C265, C271–C276.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import {
  AesGcmCipher,
  audit,
  type Cipher,
  keyRing,
  mask,
  protect,
  unprotect,
} from "../../gdpr/mod.ts";
import { test } from "../fixtures/harness.ts";
import { visibleCipher } from "./visible_cipher.ts";

const MARK = { "x-gdpr-sensitive": true };
const KEY = new Uint8Array(32).map((_, index) => index);
const cipher = new AesGcmCipher(KEY);

test("protect() without a schema or a cipher changes nothing", async () => {
  const data = { a: "x" };
  await protect(data, undefined, cipher);
  await protect(data, { properties: { a: MARK } }, null);
  assert.deepEqual(data, { a: "x" });
});

test("unprotect() changes no field if one field cannot be decrypted", async () => {
  const schema = { properties: { a: MARK, b: MARK } };
  const data = { a: "x", b: "y" };
  await protect(data, schema, cipher);
  const partlyEncrypted = { a: data.a, b: "clear" };
  const calls: Promise<Uint8Array>[] = [];
  const decrypt = (ciphertext: string) => {
    const call = cipher.decrypt(ciphertext);
    calls.push(call);
    return call;
  };
  const expected = { name: "DecryptError", code: "decrypt_failed", message: /'b'/ };
  await assert.rejects(unprotect(partlyEncrypted, schema, { ...visibleCipher, decrypt }), expected);
  // The decryption of 'a' may finish after the rejection.
  await Promise.allSettled(calls);
  assert.deepEqual(partlyEncrypted, { a: data.a, b: "clear" });
});

test("protect() twice needs unprotect() twice, and a third unprotect() rejects at the string field", async () => {
  const schema = { properties: { text: MARK, number: MARK } };
  const data = { text: "x", number: 5 };
  await protect(data, schema, cipher);
  const encryptedOnce: unknown = { ...data };
  await protect(data, schema, cipher);
  assert.notDeepEqual(data, encryptedOnce);

  await unprotect(data, schema, cipher);
  assert.deepEqual(data, encryptedOnce);
  await unprotect(data, schema, cipher);
  assert.deepEqual(data, { text: "x", number: 5 });

  const expected = { name: "DecryptError", message: /^Cannot decrypt 'text': / };
  await assert.rejects(unprotect(data, schema, cipher), expected);
  assert.deepEqual(data, { text: "x", number: 5 });
});

/** Ciphertexts from Go's `crypto/aes` and `encoding/json`, nonce first as in the Go SDK. */
const FROM_GO = [
  {
    keyBytes: 16,
    key: "EBMWGRwfIiUoKy4xNDc6PQ==",
    ciphertext:
      "EBceJSwzOkFIT1Zdw9MuTPspciOslvtkdVdNZdkyb1rRFPtlGdOk2PDRbhOTigyj4L04YDVhx2Ulwz3XrfrKHHRWxd3q9b4coNxO443miopfnhrMs3OPgc/CjB6hk06YJd+Z",
  },
  {
    keyBytes: 24,
    key: "GBseISQnKi0wMzY5PD9CRUhLTlFUV1pd",
    ciphertext:
      "GB8mLTQ7QklQV15luflB8XIXOv4Bsmjbc8jAaKrTnTRLSOQ0fWWPKiSKeZOYP1Gpo7eYnppDI6RK0dXvsx4NFdO0UiCio68Q9ULn+nextEy5iX4EgNgPA8AQyPXvNZZhCt5U",
  },
  {
    keyBytes: 32,
    key: "ICMmKSwvMjU4Oz5BREdKTVBTVllcX2JlaGtucXR3en0=",
    ciphertext:
      "ICcuNTxDSlFYX2ZtOifs/k0lQOe5+84Dj5lP3CenWPX3Q2D/d/gH9TnUFzjLbv+HZ6PYZJq0A4vCacHCe+enqRyaV4YoJQZiZYR5maVjjdIOTOvzcLCxmAx+UqyWMT5Kyl+W",
  },
];

for (const { keyBytes, key, ciphertext } of FROM_GO) {
  test(`unprotect() decrypts JSON that Go encrypted with a ${keyBytes}-byte key, unless it was modified`, async () => {
    const data = { secret: ciphertext };
    const schema = { properties: { secret: MARK } };
    await unprotect(data, schema, new AesGcmCipher(key));
    const secret = { a: "<Ad\u00e1 & \u{1F600}>\u2028", list: [1.5, null, true], z: 1 };
    assert.deepEqual(data, { secret });

    const changed = { secret: `${ciphertext.slice(0, -4)}AAAA` };
    await assert.rejects(unprotect(changed, schema, new AesGcmCipher(key)), {
      name: "DecryptError",
    });
  });
}

test("unprotect() leaves a marked value unchanged if it is not a string", async () => {
  const data = { a: 5, b: null };
  await unprotect(data, { properties: { a: MARK, b: MARK } }, cipher);
  assert.deepEqual(data, { a: 5, b: null });
});

test("unprotect() restores any JSON value that protect() has encrypted", async () => {
  const schema = { properties: { secret: MARK } };
  await fc.assert(
    fc.property(fc.jsonValue(), async (secret) => {
      const data = JSON.parse(JSON.stringify({ secret }));
      const before = structuredClone(data);
      await protect(data, schema, cipher);
      assert.equal(typeof data.secret, "string");
      await unprotect(data, schema, cipher);
      assert.deepEqual(data, before);
    }),
    { numRuns: 200 },
  );
});

/** Joins the messages and stacks of an error and its causes. */
function textWithCauses(error: unknown): string {
  const parts: string[] = [];
  for (let link = error; link instanceof Error; link = link.cause) {
    parts.push(link.message, link.stack ?? "");
  }
  return parts.join("\n");
}

/** A plaintext that no error may quote. */
const CANARY = "canary-7f3a";

const UNDECRYPTABLE: readonly {
  what: string;
  /** Returns the field's value, given a valid ciphertext of `CANARY`. */
  value: (ciphertext: string) => string;
  reader: Cipher;
}[] = [
  { what: "an unencrypted value", value: () => CANARY, reader: cipher },
  {
    what: "a wrong key",
    value: (ciphertext) => ciphertext,
    reader: new AesGcmCipher(new Uint8Array(16)),
  },
  {
    what: "a modified ciphertext",
    value: (ciphertext) => ciphertext.slice(0, -8) + "AAAAAAA=",
    reader: cipher,
  },
  {
    what: "truncated JSON",
    value: () => "x",
    reader: { ...visibleCipher, decrypt: () => bytes(`{"${CANARY}`) },
  },
  // The error of `JSON.parse` quotes such input.
  {
    what: "a plaintext that is not JSON",
    value: () => "x",
    reader: { ...visibleCipher, decrypt: () => bytes(CANARY) },
  },
];

for (const { what, value, reader } of UNDECRYPTABLE) {
  test(`the DecryptError for ${what} names the field, but quotes no plaintext or ciphertext`, async () => {
    const schema = { properties: { a: MARK } };
    const encrypted = { a: CANARY };
    await protect(encrypted, schema, cipher);
    const data = { a: value(encrypted.a) };

    const error: unknown = await unprotect(data, schema, reader).catch((thrown: unknown) => thrown);

    assert.ok(error instanceof Error, `expected an error, got ${error}`);
    assert.equal(error.name, "DecryptError");
    assert.match(error.message, /^Cannot decrypt 'a': /);
    const errorText = textWithCauses(error);
    assert.ok(!errorText.includes(CANARY), `the plaintext leaked: ${errorText}`);
    assert.ok(!errorText.includes(encrypted.a), `the ciphertext leaked: ${errorText}`);
  });
}

test("AesGcmCipher rejects a ciphertext whose base64 padding is missing", async () => {
  const text = await cipher.encrypt(new Uint8Array(6));
  assert.match(text, /==$/);
  const expected = { name: "MalformedCiphertextError" };
  await assert.rejects(cipher.decrypt(text.replace(/=+$/, "")), expected);
});

test("a ciphertext is the base64 of a new 12-byte nonce, the encrypted bytes and a 16-byte tag", async () => {
  const text = await cipher.encrypt(new Uint8Array(5));
  assert.equal(atob(text).length, 12 + 5 + 16);
  assert.notEqual(text, await cipher.encrypt(new Uint8Array(5)));

  // `cipher.decrypt` also accepts PHP's layout, but WebCrypto requires the tag to come last.
  const raw = Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  const key = await crypto.subtle.importKey("raw", KEY, "AES-GCM", false, ["decrypt"]);
  const algorithm = { name: "AES-GCM", iv: raw.slice(0, 12) };
  const plaintext = await crypto.subtle.decrypt(algorithm, key, raw.slice(12));
  assert.deepEqual(new Uint8Array(plaintext), new Uint8Array(5));
});

// Deno's `node:crypto` has no AES-192.
for (const keyBytes of [16, 32] as const) {
  test(`AesGcmCipher decrypts what node:crypto encrypted with a ${keyBytes}-byte key`, async () => {
    const { createCipheriv } = await import("node:crypto");
    const key = new Uint8Array(keyBytes).fill(keyBytes);
    const nonce = new Uint8Array(12).fill(3);
    const nodeCipher = createCipheriv(`aes-${keyBytes * 8 as 128 | 256}-gcm`, key, nonce);
    const parts = [nonce, nodeCipher.update('"Ada"'), nodeCipher.final(), nodeCipher.getAuthTag()];
    const ciphertext = btoa(String.fromCharCode(...parts.flatMap((part) => [...part])));
    const plaintext = await new AesGcmCipher(key).decrypt(ciphertext);
    assert.equal(text(plaintext), '"Ada"');
  });
}

test("AesGcmCipher copies a key's bytes, and accepts the same key as base64 or a CryptoKey", async () => {
  const bytes = new Uint8Array(KEY);
  const fromBytes = new AesGcmCipher(bytes);
  bytes.fill(0);
  const key = await crypto.subtle.importKey("raw", KEY, "AES-GCM", false, ["encrypt", "decrypt"]);
  const ciphertext = await fromBytes.encrypt(new Uint8Array([1, 2]));

  const fromBase64 = new AesGcmCipher(btoa(String.fromCharCode(...KEY)));
  assert.deepEqual(await fromBase64.decrypt(ciphertext), new Uint8Array([1, 2]));
  const fromCryptoKey = new AesGcmCipher(key);
  assert.deepEqual(await fromCryptoKey.decrypt(ciphertext), new Uint8Array([1, 2]));
});

for (const bytes of [0, 1, 15, 17, 31, 33, 64]) {
  test(`new AesGcmCipher() throws for a ${bytes}-byte key`, () => {
    const expected = { name: "InvalidKeySizeError", code: "invalid_option", message: /16, 24, 32/ };
    const key = new Uint8Array(bytes);
    assert.throws(() => new AesGcmCipher(key), expected);
    assert.throws(() => new AesGcmCipher(btoa(String.fromCharCode(...key))), expected);
  });
}

const HMAC = { name: "HMAC", hash: "SHA-256" };
const INVALID_KEYS: readonly { what: string; createKey: () => unknown }[] = [
  {
    what: "an HMAC key",
    createKey: () => crypto.subtle.importKey("raw", KEY, HMAC, false, ["sign"]),
  },
  {
    what: "a CryptoKey that cannot decrypt",
    createKey: () => crypto.subtle.importKey("raw", KEY, "AES-GCM", false, ["encrypt"]),
  },
  { what: "null", createKey: () => null },
  { what: "undefined", createKey: () => undefined },
  { what: "a number", createKey: () => 5 },
  { what: "an empty object", createKey: () => ({}) },
  { what: "a string that is not base64", createKey: () => "no base64!" },
];

for (const { what, createKey } of INVALID_KEYS) {
  test(`new AesGcmCipher() throws if the key is ${what}`, async () => {
    const key = await createKey();
    assert.throws(() => new AesGcmCipher(key as Uint8Array), { name: "InvalidKeySizeError" });
  });
}

test("new AesGcmCipher() and keyRing() say that an unset key is undefined", () => {
  const unset = undefined as unknown as string;
  const expected = { name: "InvalidKeySizeError", code: "invalid_option" };
  assert.throws(() => new AesGcmCipher(unset), { ...expected, message: /it is undefined/ });
  assert.throws(() => keyRing({ current: "new", keys: { old: unset, new: KEY } }), {
    ...expected,
    message: /it is undefined.*\(key 'old'\)$/,
  });
});

// 36 base64 characters are 27 bytes, which is one byte too few for a nonce and a tag.
for (const text of ["", "AA==", "not base64", "AAAA\n", "AAA", "====", "A".repeat(36)]) {
  test(`AesGcmCipher rejects the ciphertext ${JSON.stringify(text)} as malformed`, async () => {
    await assert.rejects(cipher.decrypt(text), {
      name: "MalformedCiphertextError",
      code: "decrypt_failed",
    });
  });
}

const OLD_KEY = new Uint8Array(16).fill(1);

test("a key ring decrypts with an old key, and encrypts with the current key", async () => {
  const oldCiphertext = await new AesGcmCipher(OLD_KEY).encrypt(new Uint8Array([1]));
  const ring = keyRing({ current: "b", keys: { a: OLD_KEY, b: KEY } });
  assert.deepEqual(await ring.decrypt(oldCiphertext), new Uint8Array([1]));
  const newCiphertext = await ring.encrypt(new Uint8Array([2]));
  assert.deepEqual(await cipher.decrypt(newCiphertext), new Uint8Array([2]));
});

test("a key ring rejects an unknown key's ciphertext and a malformed one with different errors", async () => {
  const ring = keyRing({ current: "b", keys: { a: OLD_KEY, b: KEY } });
  const foreign = await new AesGcmCipher(new Uint8Array(24)).encrypt(new Uint8Array([3]));
  await assert.rejects(async () => await ring.decrypt(foreign), { name: "DecryptError" });
  await assert.rejects(async () => await ring.decrypt("?"), { name: "MalformedCiphertextError" });
});

test("keyRing() throws if the current key is missing, and lists the available keys", () => {
  assert.throws(() => keyRing({ current: "c", keys: { a: KEY } }), {
    code: "invalid_option",
    message: /'c'.*'a'/,
  });
});

test("keyRing() throws for a key of the wrong size, and names the key", () => {
  assert.throws(() => keyRing({ current: "a", keys: { a: KEY, b: new Uint8Array(5) } }), {
    message: /5 bytes.*'b'/,
  });
});

test("mask() returns a copy that hides marked values, except for a string's first character", () => {
  const schema = {
    properties: {
      a: MARK,
      b: MARK,
      c: MARK,
      d: { ...MARK, properties: { x: {} } },
      list: { items: MARK },
    },
  };
  const data = { a: "\u{1F600}da", b: "", c: 5, d: { x: 1 }, list: ["q"], clear: "x" };
  const before = structuredClone(data);
  assert.deepEqual(mask(data, schema), {
    a: "\u{1F600}***",
    b: "***",
    c: "***",
    d: "***",
    list: ["q***"],
    clear: "x",
  });
  assert.deepEqual(data, before);
});

test("mask() hides the whole payload if the root is marked", () => {
  assert.equal(mask({ a: 1 }, MARK), "***");
});

/** The field names that the contract treats as personal. */
const CONTRACT_NAMES =
  "email e_mail mail ssn phone msisdn tckn national_id passport iban credit_card card_number cvv " +
  "address birth dob";

for (const name of CONTRACT_NAMES.split(" ")) {
  test(`audit() lists a field with '${name}' in its name, unless it is marked, an object or an array`, () => {
    for (const field of [name, name.toUpperCase(), `his_${name}_2`]) {
      assert.deepEqual(audit({ properties: { [field]: {} } }), [field]);
      assert.deepEqual(audit({ properties: { [field]: MARK } }), []);
      assert.deepEqual(audit({ properties: { [field]: { type: "object" } } }), []);
      assert.deepEqual(audit({ properties: { [field]: { items: {} } } }), []);
    }
  });
}

test("audit() ignores names that only resemble a personal name", () => {
  assert.deepEqual(audit({ properties: { nam: {}, card: {}, mai_l: {} } }), []);
});

test("audit() lists the paths that no mark covers and that match the default or a given pattern", () => {
  const schema = {
    properties: {
      customerEmail: { type: "string" },
      phone: MARK,
      address: { properties: { line: {}, birth_date: {} } },
      covered: { ...MARK, properties: { email: {} } },
      people: { items: { properties: { IBAN: {} } } },
      total: {},
    },
  };
  assert.deepEqual(audit(schema), ["address.birth_date", "customerEmail", "people[].IBAN"]);
  assert.deepEqual(audit(schema, /total/g), ["total"]);
});

test("audit() follows $ref and anyOf to find fields and their marks", () => {
  const schema = {
    properties: { user: { anyOf: [{ $ref: "#/$defs/user" }] }, address: { $ref: "#/$defs/user" } },
    $defs: { user: { properties: { phone: {}, email: { anyOf: [MARK, { type: "null" }] } } } },
  };
  assert.deepEqual(audit(schema), ["address.phone", "user.phone"]);
});

test("new AesGcmCipher() does not say that a binary key of the wrong length looks like text", () => {
  // Its bytes are letters, spaces and control characters, as in a random key.
  const key = Uint8Array.from({ length: 31 }, (_, index) => 8 * index);
  assert.throws(() => new AesGcmCipher(key), (error: Error) => {
    assert.match(error.message, /it has 31 bytes/);
    assert.doesNotMatch(error.message, /text/);
    return true;
  });
});
