/**
 * Calls the user's key functions (`concurrency.key` and `rateLimit.key`), and warns of two mistakes
 * that compile but silently disable the limit: a function that never finds a key, and a function
 * that reads an encrypted field.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { Once } from "../../core/once.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { Flow, KeyedMessage, KeyOf } from "../api/flow_options.ts";
import { normalizeComputedKey } from "../api/keys.ts";

/** The worker warns after this many calls of a key function, if all have returned `undefined`. */
const MISSES_BEFORE_WARNING = 100;

/** Computes and checks the keys of one queue's messages. */
export class KeyWatch {
  readonly #warn: (message: string) => void;
  /** How often each function has returned `undefined`; Infinity once it returns anything else. */
  readonly #missCounts: WeakMap<KeyOf, number> = new WeakMap();
  readonly #comparedUrns: Once = new Once();

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Calls a key function, and returns the key as a string. `option` is used in messages. */
  computeKey(keyFunction: KeyOf, message: KeyedMessage, option: string): string | undefined {
    const key = keyFunction(message);
    const misses = key === undefined ? (this.#missCounts.get(keyFunction) ?? 0) + 1 : Infinity;
    this.#missCounts.set(keyFunction, misses);
    if (misses === MISSES_BEFORE_WARNING) {
      this.#warn(
        `'${option}' returned undefined for all ${misses} messages so far, so the limit has no ` +
          "effect. Check that the function reads the right field. If a message is meant to " +
          "have no key, return null instead",
      );
    }
    return normalizeComputedKey(key, message, option);
  }

  /**
   * Warns if decrypting a message changes one of its keys. It checks only the first decrypted
   * message of each URN, and prints neither key.
   */
  compare(
    { byKey, rateLimits }: Pick<Flow, "byKey" | "rateLimits">,
    encrypted: KeyedMessage,
    decryptedData: JsonObject,
  ): void {
    if (!this.#comparedUrns.first(encrypted.urn)) return;
    const limitsByOption = { "rateLimit.key": rateLimits, "concurrency.key": byKey ? [byKey] : [] };
    for (const [option, limits] of Object.entries(limitsByOption)) {
      if (!limits.some(({ key }) => key && keyDiffersFor(decryptedData, key, encrypted))) continue;
      this.#warn(
        `'${option}' reads an encrypted field of '${encrypted.urn}' and sees only ciphertext; ` +
          "take the key from an unencrypted field, such as an id",
      );
    }
  }
}

function keyDiffersFor(otherData: JsonObject, keyFunction: KeyOf, message: KeyedMessage): boolean {
  const computeKey = (candidate: KeyedMessage): string | undefined =>
    orUndefined(() => normalizeComputedKey(keyFunction(candidate), candidate, "key"));
  const key = computeKey(message);
  // A random or round-robin key function also gives different keys for the same data. Rule it out.
  return computeKey(message) === key && computeKey({ ...message, data: otherData }) !== key;
}
