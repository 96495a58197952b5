/**
 * Refuses a key function that reads an encrypted field. Rate limits, concurrency and `idempotent`
 * compute their keys before decryption, and each message has another ciphertext for the same value.
 *
 * @module
 */

import { DependencyError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";

/**
 * Throws if a key differs between a payload and its decrypted copy.
 *
 * @param listFields Returns the paths of the decrypted fields, without indexes or a record's keys.
 */
export type KeyCheck = (
  encrypted: unknown,
  decrypted: unknown,
  listFields?: () => readonly string[],
) => void;

/**
 * Checks that decrypting a payload does not change a key.
 *
 * @param option Names the key function in the error.
 * @param keyOf Computes a payload's key. If it throws, the payload counts as having none.
 * @returns True if the payload has a key.
 * @throws {DependencyError} if the key changes. The message is not at fault, so it keeps its
 *   attempts, and waits for a corrected worker. The error prints neither key.
 */
export function checkKeyIsClear(
  urn: string,
  option: string,
  keyOf: (data: unknown) => unknown,
  encrypted: unknown,
  decrypted: unknown,
): boolean {
  const compute = (data: unknown): unknown => orUndefined(() => keyOf(data));
  const key = compute(encrypted);
  const clearKey = compute(decrypted);
  // A key that is random, rotates or depends on the time also differs, but does not repeat.
  if (key === clearKey || compute(decrypted) !== clearKey || compute(encrypted) !== key) {
    return key !== undefined;
  }
  // Decryption works on a copy, in which an instance that a middleware has added loses its class.
  const keyWithInstances = orUndefined(() => keyOf(withInstancesOf(encrypted, decrypted)));
  if (key !== undefined && keyWithInstances === key) return true;
  throw new DependencyError(
    `Cannot handle '${urn}': ${option} reads an encrypted field, and sees only ciphertext, which ` +
      "differs in every message; read an unencrypted field instead",
  );
}

/**
 * Returns the values of `copy` in the classes of `original`, whose unchanged objects it reuses.
 *
 * @param results The result for each object of `copy` so far, which ends a cycle.
 */
function withInstancesOf(
  original: unknown,
  copy: unknown,
  results: Map<object, object> = new Map(),
): unknown {
  if (typeof original !== "object" || typeof copy !== "object" || !original || !copy) return copy;
  // Bytes contain no encrypted field, and would be slow to compare.
  if (ArrayBuffer.isView(copy)) return original;
  if (results.has(copy)) return results.get(copy);
  results.set(copy, original);
  const changes = Object.entries(copy).flatMap(([name, copied]) => {
    const before: unknown = Reflect.get(original, name);
    const value = withInstancesOf(before, copied, results);
    return Object.is(value, before) ? [] : [[name, value] as const];
  });
  if (changes.length === 0) return original;
  const changed = Object.defineProperties(Array.isArray(original) ? [] : {}, {
    ...Object.getOwnPropertyDescriptors(original),
    ...Object.getOwnPropertyDescriptors(Object.fromEntries(changes)),
  });
  results.set(copy, changed);
  return Object.setPrototypeOf(changed, Object.getPrototypeOf(original));
}
