/**
 * Distinguishes an outage of a cipher's key service from a value that the cipher rejects, so that
 * an outage does not use up a message's attempts.
 *
 * A user's cipher may throw any kind of error in both cases. So unless the error is conclusive, the
 * cipher gets a _health check_: a call with a value that is known to be good. If that fails too,
 * the service is assumed to be down.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { codeOf, messageOf, orUndefined } from "../core/thrown.ts";
import {
  indicatesOutage,
  isInstruction,
  tagAsOutage,
  toDependencyError,
} from "../runtime/delivery/outage.ts";
import type { Cipher } from "./cipher.ts";
import { redact } from "./redact.ts";

/** Completes "Cannot …" in the message of an outage's `DependencyError`. */
const OUTAGE_ACTION = "use the key service";

/** A cipher that decrypts, but has never encrypted, lacks a permission after failing this long. */
const MISSING_PERMISSION_AFTER_MS = 10_000;

/** Wraps a cipher, and tags the errors that are caused by an outage. */
export class OutageAwareCipher {
  readonly #cipher: Cipher;
  /**
   * The last ciphertext that was decrypted successfully. It allows a health check in a worker that
   * has permission to decrypt but not to encrypt.
   */
  #lastGoodCiphertext: string | undefined;
  #hasEverEncrypted = false;
  /** When `encryptOutput` first failed in a way that could be a missing permission. */
  #firstRefusalAtMs: number | undefined;

  constructor(cipher: Cipher) {
    this.#cipher = cipher;
  }

  /**
   * Returns the cipher for one message. Its fields tend to fail together, so they share a running
   * health check. Messages cannot share one, because the cipher may pick its key by async context.
   */
  forMessage(): Cipher {
    let pendingCheck: Promise<boolean> | undefined;
    const checkHealth = (): Promise<boolean> =>
      pendingCheck ??= this.#checkHealth().finally(() => pendingCheck = undefined);
    return {
      encrypt: (plaintext) => this.#encrypt(plaintext),
      decrypt: (ciphertext) => this.#decrypt(ciphertext, checkHealth),
    };
  }

  /**
   * Encrypts a job's result or progress. The health check takes a worker that may only decrypt for
   * an outage, and its jobs would never end. So this eventually fails for good in that case.
   *
   * @param nowMs The time by `Clock.elapsed`.
   * @throws {DependencyError} in an outage.
   */
  async encryptOutput(plaintext: Uint8Array<ArrayBuffer>, nowMs: number): Promise<string> {
    try {
      return await this.#encrypt(plaintext);
    } catch (thrown) {
      const error = toDependencyError(thrown);
      if (codeOf(error) !== "dependency" || !await this.#lacksPermission(error, nowMs)) throw error;
      const reason = `the cipher decrypts, but has never encrypted (${messageOf(thrown)})`;
      throw new BabelQueueError("unsupported", `${reason}; give this worker permission to encrypt`);
    }
  }

  /**
   * Decrypts a job's result or progress for a reader outside a handler. The health check takes a
   * reader that may only encrypt for an outage, and it would wait forever. So until a decryption
   * has worked, the service counts as healthy if it encrypts.
   *
   * @throws {DependencyError} in an outage.
   */
  decryptForReader(ciphertext: string): Promise<Uint8Array> {
    const checkHealth = (): Promise<boolean> =>
      this.#lastGoodCiphertext === undefined
        ? succeeds(() => this.#cipher.encrypt(probeBytes()))
        : this.#checkHealth();
    return this.#decrypt(ciphertext, checkHealth);
  }

  async #lacksPermission(error: unknown, nowMs: number): Promise<boolean> {
    const lastGood = this.#lastGoodCiphertext;
    if (this.#hasEverEncrypted || lastGood === undefined || indicatesOutage(error)) return false;
    if (!await succeeds(() => this.#cipher.decrypt(lastGood))) {
      this.#firstRefusalAtMs = undefined;
      return false;
    }
    this.#firstRefusalAtMs ??= nowMs;
    return nowMs - this.#firstRefusalAtMs >= MISSING_PERMISSION_AFTER_MS;
  }

  /** If the cipher fails, redacts the plaintext from its error, and tags the error if an outage. */
  async #encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    try {
      const ciphertext = await this.#cipher.encrypt(plaintext);
      this.#hasEverEncrypted = true;
      return ciphertext;
    } catch (thrown) {
      const error = redact(thrown, [
        orUndefined(() => JSON.parse(new TextDecoder().decode(plaintext))),
      ]);
      const isOutage = indicatesOutage(thrown) ||
        !await succeeds(() => this.#cipher.encrypt(probeBytes()));
      throw isOutage ? tagAsOutage(error, OUTAGE_ACTION) : error;
    }
  }

  /** Tries at most twice. Rejects with a `DependencyError` during an outage. */
  async #decrypt(ciphertext: string, checkHealth: () => Promise<boolean>): Promise<Uint8Array> {
    for (let isFirstTry = true;; isFirstTry = false) {
      try {
        const plaintext = await this.#cipher.decrypt(ciphertext);
        this.#lastGoodCiphertext = ciphertext;
        return plaintext;
      } catch (error) {
        // These errors are conclusive: the value is bad, or the error tells the worker what to do.
        if (codeOf(error) === "decrypt_failed" || isInstruction(error)) throw error;
        // A cipher that caches keys would pass the health check even while its service is down.
        if (indicatesOutage(error) || (isFirstTry && !await checkHealth())) {
          throw toDependencyError(tagAsOutage(error, OUTAGE_ACTION));
        }
        // The service may have recovered between the error and the health check, so retry once.
        if (!isFirstTry) throw error;
      }
    }
  }

  /** Returns true if the cipher can decrypt the last good ciphertext, or complete a round trip. */
  async #checkHealth(): Promise<boolean> {
    const cipher = this.#cipher;
    const lastGood = this.#lastGoodCiphertext;
    return (lastGood !== undefined && await succeeds(() => cipher.decrypt(lastGood))) ||
      await succeeds(async () => await cipher.decrypt(await cipher.encrypt(probeBytes())));
  }
}

function probeBytes(): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode('"probe"');
}

async function succeeds(call: () => unknown): Promise<boolean> {
  try {
    await call();
    return true;
  } catch {
    return false;
  }
}
