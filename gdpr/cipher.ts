/**
 * The reference cipher of the contract: AES-GCM on WebCrypto, and a ring of keys for rotation.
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

/** Encrypts and decrypts single values. */
// Contract: C259.
export interface Cipher {
  /**
   * Encrypts a value.
   *
   * @param plaintext The bytes.
   * @returns The ciphertext, as text.
   */
  encrypt(plaintext: Uint8Array<ArrayBuffer>): string | Promise<string>;
  /**
   * Decrypts a value.
   *
   * @param ciphertext The result of `encrypt`.
   * @returns The bytes.
   */
  decrypt(ciphertext: string): Uint8Array | Promise<Uint8Array>;
}

/** A key of 16, 24 or 32 bytes: raw, as base64 or base64url, as hex after `hex:`, or an AES-GCM key of WebCrypto. */
export type AesKey = Uint8Array | string | CryptoKey;

const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const KEY_BYTES: readonly number[] = [16, 24, 32];

/**
 * AES-GCM. A ciphertext is the base64 of nonce (12 random bytes), encrypted bytes and tag (16 bytes), without
 * additional data. The PHP SDK puts the tag before the encrypted bytes. This class reads that order too, but PHP needs
 * the wrapper of the guide 'Other languages' to read ours.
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
// Contract: C272.
export class AesGcmCipher implements Cipher {
  readonly #key: GcmKey;

  /**
   * Creates an AES-GCM cipher for the plugin `gdpr`, from a key of 16, 24 or 32 bytes. Publishers
   * and workers need the same key. To change it while messages are queued, use {@linkcode keyRing}.
   *
   * @param key The key.
   * @throws {InvalidKeySizeError} when it does not have 16, 24 or 32 bytes, or is not an AES-GCM
   *   key.
   */
  constructor(key: AesKey) {
    this.#key = new GcmKey(key);
  }

  /** As {@linkcode Cipher.encrypt}; each call draws a new nonce. */
  encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    return this.#key.encrypt(plaintext);
  }

  /**
   * As {@linkcode Cipher.decrypt}.
   *
   * @param ciphertext The ciphertext.
   * @returns The bytes.
   * @throws {MalformedCiphertextError} when it is not base64, or shorter than nonce and tag.
   * @throws {DecryptError} when it was written with another key, or changed.
   */
  decrypt(ciphertext: string): Promise<Uint8Array<ArrayBuffer>> {
    return decryptWith([this.#key], ciphertext, "it was written with another key");
  }
}

/** One key, which is imported at its first use. */
class GcmKey {
  readonly #material: Uint8Array<ArrayBuffer> | CryptoKey;
  readonly #waves: Waves = new Waves();
  #imported: Promise<CryptoKey> | undefined;
  /** The key once it is imported: each await that is spared counts, for there is one a field. */
  #key: CryptoKey | undefined;

  constructor(key: AesKey) {
    this.#material = materialOf(key);
    if (!isBytes(this.#material)) this.#key = this.#material;
  }

  async encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    const iv = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
    const key = this.#key ?? await this.#import();
    const sealed = await this.#waves.join(
      crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, plaintext),
    );
    const bytes = new Uint8Array(NONCE_BYTES + sealed.byteLength);
    bytes.set(iv);
    bytes.set(new Uint8Array(sealed), NONCE_BYTES);
    return toBase64Text(bytes);
  }

  /** Decrypts nonce, encrypted bytes and tag, in this order. */
  open(bytes: Uint8Array<ArrayBuffer>): Promise<ArrayBuffer> {
    if (this.#key === undefined) return this.#import().then(() => this.open(bytes));
    const iv = bytes.subarray(0, NONCE_BYTES);
    const sealed = bytes.subarray(NONCE_BYTES);
    return this.#waves.join(crypto.subtle.decrypt({ name: "AES-GCM", iv }, this.#key, sealed));
  }

  async #import(): Promise<CryptoKey> {
    const usages: ("encrypt" | "decrypt")[] = ["encrypt", "decrypt"];
    const material = this.#material as Uint8Array<ArrayBuffer>;
    this.#imported ??= crypto.subtle.importKey("raw", material, "AES-GCM", false, usages);
    return this.#key = await this.#imported;
  }
}

/** Tries our order with every key before that of PHP, so that our own values never pay for the second one. */
async function decryptWith(
  keys: readonly GcmKey[],
  ciphertext: string,
  whyNot: string,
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
  for (const isFromPhp of [false, true]) {
    const ordered = isFromPhp ? withTagAtEnd(bytes) : bytes;
    for (const key of keys) {
      try {
        return new Uint8Array(await key.open(ordered));
      } catch (error) {
        // A clear token or hash. The chance that a ciphertext has only these digits is below 10^-18.
        if (/^[0-9a-f]+$/i.test(ciphertext)) {
          throw new MalformedCiphertextError("Cannot decrypt a value: it is hex, not base64");
        }
        cause = error;
      }
    }
  }
  throw new DecryptError(`Cannot decrypt a value: ${whyNot}, or it was changed`, { cause });
}

/** Moves a tag that follows the nonce behind the encrypted bytes. */
function withTagAtEnd(bytes: Uint8Array<ArrayBuffer>): Uint8Array<ArrayBuffer> {
  const tagEnd = NONCE_BYTES + TAG_BYTES;
  const moved = new Uint8Array(bytes).copyWithin(NONCE_BYTES, tagEnd);
  moved.set(bytes.subarray(NONCE_BYTES, tagEnd), bytes.length - TAG_BYTES);
  return moved;
}

/** Keys for rotation. */
export interface KeyRingOptions {
  /** Name of the key that new values are written with. */
  readonly current: string;
  /** All keys that values may have been written with, by name. */
  readonly keys: Readonly<Record<string, AesKey>>;
}

/**
 * A cipher with several keys: it writes with the current one and reads what any of them wrote. A
 * ciphertext carries no key id, so it has the form of {@linkcode AesGcmCipher}. The current key is
 * tried first.
 *
 * @param options The keys.
 * @returns The cipher.
 * @throws {InvalidKeySizeError} for a key of another length; the message has its name.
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
// Contract: C274.
export function keyRing({ current, keys }: KeyRingOptions): Cipher {
  const ciphers = new Map(Object.entries(keys).map(([name, key]) => [name, named(name, key)]));
  const writer = ciphers.get(current);
  if (writer === undefined) {
    throw new InvalidKeySizeError(
      `Cannot make a key ring: no key is called '${shownName(current)}', there are ${
        [...ciphers.keys()].map((name) => `'${shownName(name)}'`).join(", ") || "none"
      }`,
    );
  }
  const readers = [writer, ...[...ciphers.values()].filter((cipher) => cipher !== writer)];
  return {
    encrypt: (plaintext) => writer.encrypt(plaintext),
    decrypt: (ciphertext) => decryptWith(readers, ciphertext, "no key of the ring fits"),
  };
}

/** A key is easily given in the place of its name, as text or as bytes. */
function shownName(name: unknown): string {
  return typeof name === "object" ? "***" : withoutSecrets(String(name));
}

function named(name: string, key: AesKey): GcmKey {
  try {
    return new GcmKey(key);
  } catch (error) {
    if (!(error instanceof InvalidKeySizeError)) throw error;
    throw new InvalidKeySizeError(`${error.message} (key '${shownName(name)}')`);
  }
}

function refuseKey(why: string): never {
  throw new InvalidKeySizeError(
    `Cannot use a key: ${why}; AES-GCM takes ${KEY_BYTES.join(", ")} bytes`,
  );
}

/** As base64, 48 and 64 digits are no AES key, so they are hex. 32 digits are a key either way. */
function bytesOf(key: string): Uint8Array<ArrayBuffer> {
  const text = unwrapLines(key);
  if (/^[0-9a-f]{32}$/i.test(text)) {
    refuseKey(
      "32 hex digits are one key as hex and another as base64; put 'hex:' before them, or " +
        "'base64:' if this library has already encrypted values with them",
    );
  }
  return readKey(/^[0-9a-f]{48,}$/i.test(text) ? `hex:${text}` : text, refuseKey);
}

/** Takes a copy, so that a later change of the caller's bytes changes nothing. */
function materialOf(key: AesKey): Uint8Array<ArrayBuffer> | CryptoKey {
  if (typeof key === "string" || isBytes(key)) {
    const bytes = typeof key === "string" ? bytesOf(key) : new Uint8Array(key);
    if (KEY_BYTES.includes(bytes.length)) return bytes;
    // A file that is read without an encoding gives the bytes of its text.
    const isText = typeof key !== "string" && /^[\s!-~]+$/.test(new TextDecoder().decode(bytes));
    refuseKey(`it has ${bytes.length} bytes${isText ? " that are text, so pass a string" : ""}`);
  }
  const { name, usages } = {
    name: key?.algorithm?.name,
    usages: key?.usages ?? [],
  };
  if (name === "AES-GCM" && usages.includes("encrypt") && usages.includes("decrypt")) return key;
  throw new InvalidKeySizeError(
    "Cannot use a key: it must be bytes, base64, or an AES-GCM CryptoKey that may encrypt and decrypt",
  );
}
