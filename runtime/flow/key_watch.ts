/**
 * Notices a key function that never finds a key. A misspelt field compiles, and silently turns its limit off.
 *
 * @module
 */

import type { KeyedMessage, KeyOf } from "../api/flow_options.ts";
import { keyTakenBy } from "../api/keys.ts";

/** The worker warns when a function has returned `undefined` for its first so many messages. */
const MAX_MISSES = 100;

/** Takes the keys of one queue's messages. */
export class KeyWatch {
  readonly #warn: (message: string) => void;
  /** The misses of each function so far; Infinity once it has returned something else. */
  readonly #misses: WeakMap<KeyOf, number> = new WeakMap();

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Calls a key function, and returns its key as {@linkcode keyTakenBy} does. */
  take(keyOf: KeyOf, message: KeyedMessage, option: string): string | undefined {
    const key = keyOf(message);
    const misses = key === undefined ? (this.#misses.get(keyOf) ?? 0) + 1 : Infinity;
    this.#misses.set(keyOf, misses);
    if (misses === MAX_MISSES) {
      this.#warn(
        `'${option}' has returned undefined for all of ${misses} messages, so it limits nothing; ` +
          "check the name of its field, or return null for a message without a key",
      );
    }
    return keyTakenBy(key, message, option);
  }
}
