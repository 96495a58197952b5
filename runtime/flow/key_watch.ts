/**
 * Calls the user's key functions (`concurrency.key` and `rateLimit.key`), and detects two mistakes
 * that compile but disable the limit. A function that never finds a key causes a warning. A function
 * that reads an encrypted field stops its messages from running.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { DependencyError } from "../../core/errors.ts";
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
  /** The URNs of which a message has had the same keys after its decryption. */
  readonly #passedUrns: Set<string> = new Set();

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
   * Checks that decrypting a message changes none of its keys, until one message of its URN passes.
   *
   * @throws {DependencyError} if it does. The message is not at fault, so it keeps its attempts, and
   *   waits for a corrected worker. The error prints neither key.
   */
  compare(
    { byKey, rateLimits }: Pick<Flow, "byKey" | "rateLimits">,
    encrypted: KeyedMessage,
    decryptedData: JsonObject,
  ): void {
    if (this.#passedUrns.has(encrypted.urn)) return;
    const limitsByOption = { "rateLimit.key": rateLimits, "concurrency.key": byKey ? [byKey] : [] };
    for (const [option, limits] of Object.entries(limitsByOption)) {
      if (!limits.some(({ key }) => key && keyDiffersFor(decryptedData, key, encrypted))) continue;
      throw new DependencyError(
        `Cannot handle '${encrypted.urn}': '${option}' reads an encrypted field, and sees only ` +
          "ciphertext, so its limit would not hold; take the key from an unencrypted field",
      );
    }
    this.#passedUrns.add(encrypted.urn);
  }
}

function keyDiffersFor(otherData: JsonObject, keyFunction: KeyOf, message: KeyedMessage): boolean {
  const computeKey = (candidate: KeyedMessage): string | undefined =>
    orUndefined(() => normalizeComputedKey(keyFunction(candidate), candidate, "key"));
  const key = computeKey(message);
  // A random or round-robin key function also gives different keys for the same data. Rule it out.
  return computeKey(message) === key && computeKey({ ...message, data: otherData }) !== key;
}
