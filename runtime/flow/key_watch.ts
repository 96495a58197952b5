/**
 * Calls the user's key functions (`concurrency.key` and `rateLimit.key`), and detects two mistakes
 * that compile but disable the limit. A function that never finds a key causes a warning. A function
 * that reads an encrypted field stops its messages from running.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { checkKeyIsClear } from "../../internal/util/clear_keys.ts";
import type { Flow, KeyedMessage, KeyOf } from "../api/flow_options.ts";
import { normalizeComputedKey } from "../api/keys.ts";

/** The worker warns after this many calls of a key function, if all have returned `undefined`. */
const MISSES_BEFORE_WARNING = 100;

/** Computes and checks the keys of one queue's messages. */
export class KeyWatch {
  readonly #warn: (message: string) => void;
  /** How often each function has returned `undefined`; Infinity once it returns anything else. */
  readonly #missCounts: WeakMap<KeyOf, number> = new WeakMap();
  /** By URN, the encrypted fields whose decryption has changed none of a message's keys. */
  readonly #passedFields: Map<string, Set<string>> = new Map();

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
   * Checks that decrypting a message changes none of its keys and costs. Fields can be optional, so the checks
   * go on until each encrypted field has passed in a message that has every key.
   *
   * @throws {DependencyError} if a key changes.
   */
  compare(
    { byKey, rateLimits }: Pick<Flow, "byKey" | "rateLimits">,
    encrypted: KeyedMessage,
    decryptedData: unknown,
    listFields: () => readonly string[] = () => [],
  ): void {
    if (byKey?.key === undefined && rateLimits.every(({ key, cost }) => !key && !cost)) return;
    const { urn } = encrypted;
    const fields = listFields();
    const passedFields = this.#passedFields.get(urn);
    if (passedFields && fields.every((field) => passedFields.has(field))) return;
    let hasEveryKey = true;
    const check = (keyFunction: KeyOf | undefined, option: string): void => {
      if (keyFunction === undefined) return;
      const keyOf = (data: unknown): string | undefined => {
        const message = { ...encrypted, data: data as JsonObject };
        return normalizeComputedKey(keyFunction(message), message, option);
      };
      if (!checkKeyIsClear(urn, option, keyOf, encrypted.data, decryptedData)) hasEveryKey = false;
    };
    for (const { key, cost } of rateLimits) {
      check(key, "'rateLimit.key'");
      check(cost, "'rateLimit.cost'");
    }
    check(byKey?.key, "'concurrency.key'");
    if (hasEveryKey) this.#passedFields.set(urn, new Set([...passedFields ?? [], ...fields]));
  }
}
