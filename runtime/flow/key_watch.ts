/**
 * Notices a key function that never finds a key, or reads an encrypted field. Both compile, and silently turn its
 * limit off.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { Once } from "../../core/once.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { Flow, KeyedMessage, KeyOf } from "../api/flow_options.ts";
import { keyTakenBy } from "../api/keys.ts";

/** The worker warns when a function has returned `undefined` for its first so many messages. */
const MAX_MISSES = 100;

/** Takes the keys of one queue's messages. */
export class KeyWatch {
  readonly #warn: (message: string) => void;
  /** The misses of each function so far; Infinity once it has returned something else. */
  readonly #misses: WeakMap<KeyOf, number> = new WeakMap();
  readonly #decryptedUrns: Once = new Once();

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

  /** Warns when the first decrypted message of a URN has another key than it had encrypted. It prints neither. */
  compare(
    { byKey, rateLimits }: Pick<Flow, "byKey" | "rateLimits">,
    encrypted: KeyedMessage,
    data: JsonObject,
  ): void {
    if (!this.#decryptedUrns.first(encrypted.urn)) return;
    const options = { "rateLimit.key": rateLimits, "concurrency.key": byKey ? [byKey] : [] };
    for (const [option, all] of Object.entries(options)) {
      if (!all.some(({ key }) => key && changesWith(data, key, encrypted))) continue;
      this.#warn(
        `'${option}' reads an encrypted field of '${encrypted.urn}', and sees only its ciphertext; ` +
          "take the key from a field that is not encrypted, such as an id",
      );
    }
  }
}

function changesWith(data: JsonObject, keyOf: KeyOf, message: KeyedMessage): boolean {
  const take = (one: KeyedMessage): string | undefined =>
    orUndefined(() => keyTakenBy(keyOf(one), one, "key"));
  const key = take(message);
  // A function that draws its keys by chance or in turn gives another one for the same data too.
  return take(message) === key && take({ ...message, data }) !== key;
}
