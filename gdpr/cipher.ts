/**
 * The `Cipher` interface of the `gdpr` plugin, and its two implementations: AES-GCM on WebCrypto,
 * which is the BabelQueue contract's reference cipher, and a key ring for key rotation.
 *
 * @module
 */

import { isBytes } from "../core/bytes.ts";
import { fromBase64, toBase64Text } from "../core/base64.ts";
import { DecryptError, InvalidKeySizeError, MalformedCiphertextError } from "../core/errors.ts";
import { readKey } from "../internal/util/key_text.ts";
import { withoutSecrets } from "../internal/util/secrets.ts";
import { unwrapLines } from "../internal/util/typed_text.ts";
import { Waves } from "./waves.ts";

/** Encrypts and decrypts individual field values. It gets up to 64 concurrent calls per message. */
// `protect` and `unprotect` use it to change a payload in place. Contract: C259.
export interface Cipher {
  /**
   * Encrypts a value.
   *
   * @param plaintext The bytes to encrypt.
   * @returns The ciphertext, as text.
   */
  encrypt(plaintext: Uint8Array<ArrayBuffer>): string | Promise<string>;
  /**
   * Decrypts a value.
   *
   * @param ciphertext The result of `encrypt`.
   * @returns The decrypted bytes.
   */
  decrypt(ciphertext: string): Uint8Array | Promise<Uint8Array>;
}

/**
 * A key of 16, 24 or 32 bytes. Pass the raw bytes, a base64 or base64url string, a hex string with
 * the prefix `hex:`, or a WebCrypto AES-GCM key.
 */
export type AesKey = Uint8Array | string | CryptoKey;

const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const VALID_KEY_LENGTHS: readonly number[] = [16, 24, 32];

const builtInCiphers: WeakSet<Cipher> = new WeakSet();

/** Returns true for an `AesGcmCipher` or a `keyRing`. A subclass may call a key service. */
export function isBuiltInCipher(cipher: Cipher): boolean {
  return builtInCiphers.has(cipher);
}

/**
 * An AES-GCM cipher. A ciphertext is the base64 of a random nonce (12 bytes), the encrypted bytes
 * and the authentication tag (16 bytes). No additional authenticated data is used.
 *
 * The PHP SDK puts the tag before the encrypted bytes. This class reads that layout too, but PHP
 * needs the wrapper in `examples/other_languages/tag_last_cipher.php` to read ours.
 *
 * @example Encrypt and decrypt
 * ```ts
 * import { AesGcmCipher } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
 * const ciphertext = await cipher.encrypt(new TextEncoder().encode("Ada"));
 * assert.equal(new TextDecoder().decode(await cipher.decrypt(ciphertext)), "Ada");
 * ```
 */
// The layout is nonce, encrypted bytes, tag, and PHP's layout is read too. Contract: C272.
export class AesGcmCipher implements Cipher {
  readonly #key: GcmKey;

  /**
   * Creates a cipher for the `gdpr` plugin. Publishers and workers need the same key. To change the
   * key while messages are queued, use {@linkcode keyRing}.
   *
   * @param key A key of 16, 24 or 32 bytes.
   * @throws {InvalidKeySizeError} if the key has another length, or is not an AES-GCM key.
   */
  constructor(key: AesKey) {
    this.#key = new GcmKey(key);
    if (new.target === AesGcmCipher) builtInCiphers.add(this);
  }

  /** Encrypts a value with a new random nonce. See {@linkcode Cipher.encrypt}. */
  encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    return this.#key.encrypt(plaintext);
  }

  /**
   * Decrypts a value. See {@linkcode Cipher.decrypt}.
   *
   * @param ciphertext The result of `encrypt`.
   * @returns The decrypted bytes.
   * @throws {MalformedCiphertextError} if it is not base64, or too short for a nonce and a tag.
   * @throws {DecryptError} if it was encrypted with another key, or has been modified.
   */
  decrypt(ciphertext: string): Promise<Uint8Array<ArrayBuffer>> {
    return decryptWithAnyKey([this.#key], ciphertext, "it was written with another key");
  }
}

/** One AES-GCM key. Raw bytes are imported into WebCrypto on first use. */
class GcmKey {
  readonly #material: Uint8Array<ArrayBuffer> | CryptoKey;
  /** Delivers the results of concurrent calls together, so that their messages stay in a batch. */
  readonly #waves: Waves = new Waves();
  #importPromise: Promise<CryptoKey> | undefined;
  /** The usable key. Unset until raw bytes are imported. Caching it saves an await per field. */
  #cryptoKey: CryptoKey | undefined;

  constructor(key: AesKey) {
    this.#material = toKeyMaterial(key);
    if (!isBytes(this.#material)) this.#cryptoKey = this.#material;
  }

  async encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    const iv = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
    const key = this.#cryptoKey ?? await this.#importKey();
    const encryptedWithTag = await this.#waves.join(
      crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, plaintext),
    );
    const bytes = new Uint8Array(NONCE_BYTES + encryptedWithTag.byteLength);
    bytes.set(iv);
    bytes.set(new Uint8Array(encryptedWithTag), NONCE_BYTES);
    return toBase64Text(bytes);
  }

  /** Decrypts bytes that are laid out as nonce, encrypted bytes, tag. */
  decrypt(bytes: Uint8Array<ArrayBuffer>): Promise<ArrayBuffer> {
    if (this.#cryptoKey === undefined) return this.#importKey().then(() => this.decrypt(bytes));
    const iv = bytes.subarray(0, NONCE_BYTES);
    const data = bytes.subarray(NONCE_BYTES);
    return this.#waves.join(crypto.subtle.decrypt({ name: "AES-GCM", iv }, this.#cryptoKey, data));
  }

  async #importKey(): Promise<CryptoKey> {
    const usages: ("encrypt" | "decrypt")[] = ["encrypt", "decrypt"];
    const material = this.#material as Uint8Array<ArrayBuffer>;
    this.#importPromise ??= crypto.subtle.importKey("raw", material, "AES-GCM", false, usages);
    this.#cryptoKey = await this.#importPromise;
    return this.#cryptoKey;
  }
}

/**
 * Tries each key until one decrypts the value. Our layout is tried with every key before PHP's, so
 * that our own values never pay for the fallback. `noKeyReason` goes into the error if all fail.
 */
async function decryptWithAnyKey(
  keys: readonly GcmKey[],
  ciphertext: string,
  noKeyReason: string,
): Promise<Uint8Array<ArrayBuffer>> {
  const bytes = fromBase64(ciphertext);
  if (bytes === null || bytes.length < NONCE_BYTES + TAG_BYTES) {
    throw new MalformedCiphertextError(
      bytes === null
        ? "Cannot decrypt a value: it is no base64"
        : `Cannot decrypt a value: it has ${bytes.length} bytes, at least ${
          NONCE_BYTES + TAG_BYTES
        } are needed`,
    );
  }
  let cause: unknown;
  for (const isPhpLayout of [false, true]) {
    const tagLastBytes = isPhpLayout ? withTagAtEnd(bytes) : bytes;
    for (const key of keys) {
      try {
        return new Uint8Array(await key.decrypt(tagLastBytes));
      } catch (error) {
        // Pure hex is also valid base64, but is probably an unencrypted token or hash. The chance
        // that a real ciphertext has only hex digits is below 10^-18.
        if (/^[0-9a-f]+$/i.test(ciphertext)) {
          throw new MalformedCiphertextError("Cannot decrypt a value: it is hex, not base64");
        }
        cause = error;
      }
    }
  }
  throw new DecryptError(`Cannot decrypt a value: ${noKeyReason}, or it was changed`, { cause });
}

/** Converts PHP's layout (nonce, tag, encrypted bytes) to ours (nonce, encrypted bytes, tag). */
function withTagAtEnd(bytes: Uint8Array<ArrayBuffer>): Uint8Array<ArrayBuffer> {
  const tagEnd = NONCE_BYTES + TAG_BYTES;
  const reordered = new Uint8Array(bytes).copyWithin(NONCE_BYTES, tagEnd);
  reordered.set(bytes.subarray(NONCE_BYTES, tagEnd), bytes.length - TAG_BYTES);
  return reordered;
}

/** Options for {@linkcode keyRing}. */
export interface KeyRingOptions {
  /** The name of the key that encrypts new values. */
  readonly current: string;
  /** All keys that values may have been encrypted with, by name. */
  readonly keys: Readonly<Record<string, AesKey>>;
}

/**
 * Creates a cipher for key rotation. It encrypts with the current key and decrypts with any of the
 * keys, trying the current key first. Ciphertexts carry no key id, so they have the same format as
 * with {@linkcode AesGcmCipher}.
 *
 * @param options The keys, and the name of the current key.
 * @returns The cipher.
 * @throws {InvalidKeySizeError} if a key has an invalid length. The message names the key.
 *
 * @example Rotate
 * ```ts
 * import { AesGcmCipher, keyRing } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const [old, next] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)];
 * const before = await new AesGcmCipher(old).encrypt(new Uint8Array([7]));
 * const ring = keyRing({ current: "2027", keys: { "2026": old, "2027": next } });
 * assert.deepEqual(await ring.decrypt(before), new Uint8Array([7]));
 * assert.deepEqual(
 *   await new AesGcmCipher(next).decrypt(await ring.encrypt(new Uint8Array([8]))),
 *   new Uint8Array([8]),
 * );
 * ```
 */
// Ciphertexts have no key id, so rotation is up to the cipher. Contract: C274.
export function keyRing({ current, keys }: KeyRingOptions): Cipher {
  const keysByName = new Map(
    Object.entries(keys).map(([name, key]) => [name, createNamedKey(name, key)]),
  );
  const currentKey = keysByName.get(current);
  if (currentKey === undefined) {
    throw new InvalidKeySizeError(
      `Cannot create a key ring: no key is named '${printableName(current)}'; available keys: ${
        [...keysByName.keys()].map((name) => `'${printableName(name)}'`).join(", ") || "none"
      }`,
    );
  }
  const orderedKeys = [currentKey, ...[...keysByName.values()].filter((key) => key !== currentKey)];
  const ring: Cipher = {
    encrypt: (plaintext) => currentKey.encrypt(plaintext),
    decrypt: (ciphertext) => decryptWithAnyKey(orderedKeys, ciphertext, "no key of the ring fits"),
  };
  builtInCiphers.add(ring);
  return ring;
}

/** Hides secrets in a key's name for an error message, as a user may pass the key as its name. */
function printableName(name: unknown): string {
  return typeof name === "object" ? "***" : withoutSecrets(String(name));
}

/** Creates a key, and adds its name to the error if the key is invalid. */
function createNamedKey(name: string, key: AesKey): GcmKey {
  try {
    return new GcmKey(key);
  } catch (error) {
    if (!(error instanceof InvalidKeySizeError)) throw error;
    throw new InvalidKeySizeError(`${error.message} (key '${printableName(name)}')`);
  }
}

function refuseKey(reason: string): never {
  throw new InvalidKeySizeError(
    `Cannot use a key: ${reason}; valid AES-GCM key sizes are ${
      VALID_KEY_LENGTHS.join(", ")
    } bytes`,
  );
}

/**
 * Decodes a key string. Even without the prefix `hex:`, 48 or 64 hex digits are read as hex,
 * because as base64 they would not be an AES key. 32 digits are a valid key in both encodings, so
 * they are rejected as ambiguous.
 */
function decodeKey(key: string): Uint8Array<ArrayBuffer> {
  const text = unwrapLines(key);
  if (/^[0-9a-f]{32}$/i.test(text)) {
    refuseKey(
      "32 hex digits are ambiguous, because they are also valid base64. Add the prefix 'base64:' " +
        "if this library has already encrypted values with this key, because releases up to " +
        "0.2.0 read it as base64. Otherwise add 'hex:'",
    );
  }
  return readKey(/^[0-9a-f]{48,}$/i.test(text) ? `hex:${text}` : text, refuseKey);
}

/** Validates a key. Bytes are copied, so that the caller cannot change them later. */
function toKeyMaterial(key: AesKey): Uint8Array<ArrayBuffer> | CryptoKey {
  if (key === undefined) {
    throw new InvalidKeySizeError(
      "Cannot use a key: it is undefined. If it comes from an environment variable, check that " +
        "the variable is set",
    );
  }
  if (typeof key === "string" || isBytes(key)) {
    const bytes = typeof key === "string" ? decodeKey(key) : new Uint8Array(key);
    if (VALID_KEY_LENGTHS.includes(bytes.length)) return bytes;
    // A likely mistake: reading a key file without an encoding returns the bytes of its text.
    const isText = typeof key !== "string" && /^[\s!-~]+$/.test(new TextDecoder().decode(bytes));
    refuseKey(
      `it has ${bytes.length} bytes${
        isText ? " that look like text. If they are base64 or hex, pass them as a string" : ""
      }`,
    );
  }
  const { name, usages } = {
    name: key?.algorithm?.name,
    usages: key?.usages ?? [],
  };
  if (name === "AES-GCM" && usages.includes("encrypt") && usages.includes("decrypt")) return key;
  throw new InvalidKeySizeError(
    "Cannot use a key: it must be bytes, a base64 string, or an AES-GCM CryptoKey " +
      "with the usages 'encrypt' and 'decrypt'",
  );
}
