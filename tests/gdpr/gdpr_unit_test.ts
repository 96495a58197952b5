/**
 * Encryption of marked members: `@bq/core/gdpr`. Contract: C259, C262, C263, C265, C271–C276.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import fc from "fast-check";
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

test("when one member fails, none is changed", async () => {
  const schema = { properties: { a: MARK, b: MARK } };
  const data = { a: "x", b: "y" };
  await protect(data, schema, cipher);
  const half = { a: data.a, b: "clear" };
  const calls: Promise<Uint8Array>[] = [];
  const decrypt = (sealed: string) => calls[calls.push(cipher.decrypt(sealed)) - 1]!;
  const expected = { name: "DecryptError", code: "decrypt_failed", message: /'b'/ };
  await assert.rejects(unprotect(half, schema, { ...visibleCipher, decrypt }), expected);
  // The decryption of 'a' may end after the rejection.
  await Promise.allSettled(calls);
  assert.deepEqual(half, { a: data.a, b: "clear" });
});

test("protect() twice encrypts the ciphertext; unprotect() twice fails on a text and on nothing else", async () => {
  const schema = { properties: { text: MARK, number: MARK } };
  const data = { text: "x", number: 5 };
  await protect(data, schema, cipher);
  const once: unknown = { ...data };
  await protect(data, schema, cipher);
  assert.notDeepEqual(data, once);
  await unprotect(data, schema, cipher);
  assert.deepEqual(data, once);
  await unprotect(data, schema, cipher);
  assert.deepEqual(data, { text: "x", number: 5 });
  const expected = { name: "DecryptError", message: /^Cannot decrypt 'text': / };
  await assert.rejects(unprotect(data, schema, cipher), expected);
  assert.deepEqual(data, { text: "x", number: 5 });
});

/**
 * Written by Go's own `crypto/aes` and `encoding/json`, nonce first, as the Go SDK seals a value: bytes of the key,
 * the key, the ciphertext.
 */
const FROM_GO: readonly (readonly [number, string, string])[] = [
  [
    16,
    "EBMWGRwfIiUoKy4xNDc6PQ==",
    "EBceJSwzOkFIT1Zdw9MuTPspciOslvtkdVdNZdkyb1rRFPtlGdOk2PDRbhOTigyj4L04YDVhx2Ulwz3XrfrKHHRWxd3q9b4coNxO443miopfnhrMs3OPgc/CjB6hk06YJd+Z",
  ],
  [
    24,
    "GBseISQnKi0wMzY5PD9CRUhLTlFUV1pd",
    "GB8mLTQ7QklQV15luflB8XIXOv4Bsmjbc8jAaKrTnTRLSOQ0fWWPKiSKeZOYP1Gpo7eYnppDI6RK0dXvsx4NFdO0UiCio68Q9ULn+nextEy5iX4EgNgPA8AQyPXvNZZhCt5U",
  ],
  [
    32,
    "ICMmKSwvMjU4Oz5BREdKTVBTVllcX2JlaGtucXR3en0=",
    "ICcuNTxDSlFYX2ZtOifs/k0lQOe5+84Dj5lP3CenWPX3Q2D/d/gH9TnUFzjLbv+HZ6PYZJq0A4vCacHCe+enqRyaV4YoJQZiZYR5maVjjdIOTOvzcLCxmAx+UqyWMT5Kyl+W",
  ],
];

for (const [bytes, key, sealed] of FROM_GO) {
  test(`unprotect() reads what Go encrypts with a key of ${bytes} bytes, its spelling of JSON included`, async () => {
    const data = { secret: sealed };
    const schema = { properties: { secret: MARK } };
    await unprotect(data, schema, new AesGcmCipher(key));
    const secret = { a: "<Ad\u00e1 & \u{1F600}>\u2028", list: [1.5, null, true], z: 1 };
    assert.deepEqual(data, { secret });
    const changed = { secret: `${sealed.slice(0, -4)}AAAA` };
    await assert.rejects(unprotect(changed, schema, new AesGcmCipher(key)), {
      name: "DecryptError",
    });
  });
}

test("unprotect() leaves a value that is not a text alone", async () => {
  const data = { a: 5, b: null };
  await unprotect(data, { properties: { a: MARK, b: MARK } }, cipher);
  assert.deepEqual(data, { a: 5, b: null });
});

test("any value that JSON can carry survives a round trip", async () => {
  const schema = { properties: { secret: MARK } };
  await fc.assert(
    fc.asyncProperty(fc.jsonValue(), async (secret) => {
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

/** Returns all texts of an error, none of which may contain the canary. */
function everythingIn(error: unknown): string {
  const parts: string[] = [];
  for (let at = error; at instanceof Error; at = at.cause) parts.push(at.message, at.stack ?? "");
  return parts.join("\n");
}

test("no error holds clear text or a ciphertext", async () => {
  const schema = { properties: { a: MARK } };
  const other = new AesGcmCipher(new Uint8Array(16));
  const canary = "canary-7f3a";
  const sealed = { a: canary };
  await protect(sealed, schema, cipher);
  const cases: [unknown, Cipher][] = [
    [{ a: canary }, cipher],
    [sealed, other],
    [{ a: sealed.a.slice(0, -8) + "AAAAAAA=" }, cipher],
    [{ a: "x" }, { ...visibleCipher, decrypt: () => bytes(`{"${canary}`) }],
    // Engines quote what is not JSON at all.
    [{ a: "x" }, { ...visibleCipher, decrypt: () => bytes(canary) }],
  ];
  for (const [data, with_] of cases) {
    const error: unknown = await unprotect(data, schema, with_).catch((thrown: unknown) => thrown);
    assert.ok(error instanceof Error && error.name === "DecryptError");
    assert.match(error.message, /^Cannot decrypt 'a': /);
    assert.ok(!everythingIn(error).includes(canary), error.message);
    assert.ok(!everythingIn(error).includes(sealed.a), error.message);
  }
});

test("a ciphertext without its padding is refused", async () => {
  const text = await cipher.encrypt(new Uint8Array(6));
  assert.match(text, /==$/);
  const expected = { name: "MalformedCiphertextError" };
  await assert.rejects(cipher.decrypt(text.replace(/=+$/, "")), expected);
});

test("a ciphertext is the base64 of nonce, encrypted bytes and tag", async () => {
  const text = await cipher.encrypt(new Uint8Array(5));
  assert.equal(atob(text).length, 12 + 5 + 16);
  assert.notEqual(text, await cipher.encrypt(new Uint8Array(5)));
});

test("AesGcmCipher reads a ciphertext that Node's own crypto wrote", async () => {
  const { createCipheriv } = await import("node:crypto");
  // Deno's copy of that module has no AES-192.
  for (const bytes of [16, 32] as const) {
    const key = new Uint8Array(bytes).fill(bytes);
    const nonce = new Uint8Array(12).fill(3);
    const seal = createCipheriv(`aes-${bytes * 8 as 128 | 256}-gcm`, key, nonce);
    const parts = [nonce, seal.update('"Ada"'), seal.final(), seal.getAuthTag()];
    const sealed = btoa(String.fromCharCode(...parts.flatMap((part) => [...part])));
    const plain = await new AesGcmCipher(key).decrypt(sealed);
    assert.equal(text(plain), '"Ada"');
  }
});

test("keys are taken as bytes, base64 and CryptoKey, and copied", async () => {
  const bytes = new Uint8Array(KEY);
  const taken = new AesGcmCipher(bytes);
  bytes.fill(0);
  const key = await crypto.subtle.importKey("raw", KEY, "AES-GCM", false, ["encrypt", "decrypt"]);
  const text = await taken.encrypt(new Uint8Array([1, 2]));
  for (const other of [btoa(String.fromCharCode(...KEY)), key]) {
    assert.deepEqual(await new AesGcmCipher(other).decrypt(text), new Uint8Array([1, 2]));
  }
});

for (const bytes of [0, 1, 15, 17, 31, 33, 64]) {
  test(`a key of ${bytes} bytes is refused when the cipher is made`, () => {
    const expected = { name: "InvalidKeySizeError", code: "invalid_option", message: /16, 24, 32/ };
    const key = new Uint8Array(bytes);
    assert.throws(() => new AesGcmCipher(key), expected);
    assert.throws(() => new AesGcmCipher(btoa(String.fromCharCode(...key))), expected);
  });
}

test("a value that is not an AES-GCM key is refused when the cipher is made", async () => {
  const hmac = { name: "HMAC", hash: "SHA-256" };
  const keys: unknown[] = [
    await crypto.subtle.importKey("raw", KEY, hmac, false, ["sign"]),
    await crypto.subtle.importKey("raw", KEY, "AES-GCM", false, ["encrypt"]),
    null,
    undefined,
    5,
    {},
    "no base64!",
  ];
  for (const key of keys) {
    assert.throws(() => new AesGcmCipher(key as Uint8Array), { name: "InvalidKeySizeError" });
  }
});

for (const text of ["", "AA==", "not base64", "AAAA\n", "AAA", "====", "A".repeat(36)]) {
  test(`the ciphertext ${JSON.stringify(text)} is refused`, async () => {
    await assert.rejects(cipher.decrypt(text), {
      name: "MalformedCiphertextError",
      code: "decrypt_failed",
    });
  });
}

test("a key ring reads what each of its keys wrote and writes with the current one", async () => {
  const old = new Uint8Array(16).fill(1);
  const before = await new AesGcmCipher(old).encrypt(new Uint8Array([1]));
  const ring = keyRing({ current: "b", keys: { a: old, b: KEY } });
  assert.deepEqual(await ring.decrypt(before), new Uint8Array([1]));
  const after = await ring.encrypt(new Uint8Array([2]));
  assert.deepEqual(await cipher.decrypt(after), new Uint8Array([2]));
  const foreign = await new AesGcmCipher(new Uint8Array(24)).encrypt(new Uint8Array([3]));
  await assert.rejects(async () => await ring.decrypt(foreign), { name: "DecryptError" });
  await assert.rejects(async () => await ring.decrypt("?"), { name: "MalformedCiphertextError" });
});

test("a key ring names the key that it cannot use", () => {
  assert.throws(() => keyRing({ current: "c", keys: { a: KEY } }), {
    code: "invalid_option",
    message: /'c'.*'a'/,
  });
  assert.throws(() => keyRing({ current: "a", keys: { a: KEY, b: new Uint8Array(5) } }), {
    message: /5 bytes.*'b'/,
  });
});

test("mask() copies, and hides what is marked", () => {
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
  assert.equal(mask({ a: 1 }, MARK), "***");
});

test("audit() knows every name of the contract, in any case and inside longer names", () => {
  const names =
    "email e_mail mail ssn phone msisdn tckn national_id passport iban credit_card card_number cvv " +
    "address birth dob";
  for (const name of names.split(" ")) {
    for (const used of [name, name.toUpperCase(), `his_${name}_2`]) {
      assert.deepEqual(audit({ properties: { [used]: {} } }), [used]);
      assert.deepEqual(audit({ properties: { [used]: MARK } }), []);
      assert.deepEqual(audit({ properties: { [used]: { type: "object" } } }), []);
      assert.deepEqual(audit({ properties: { [used]: { items: {} } } }), []);
    }
  }
  assert.deepEqual(audit({ properties: { nam: {}, card: {}, mai_l: {} } }), []);
});

test("audit() lists what sounds personal and is not covered", () => {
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
  const referring = {
    properties: { user: { anyOf: [{ $ref: "#/$defs/user" }] }, address: { $ref: "#/$defs/user" } },
    $defs: { user: { properties: { phone: {}, email: { anyOf: [MARK, { type: "null" }] } } } },
  };
  assert.deepEqual(audit(referring), ["address.phone", "user.phone"]);
});
