/**
 * Deep-copies a payload, so that the `gdpr` plugin can encrypt or decrypt fields in place without
 * changing the original.
 *
 * @module
 */

import { toJson } from "../core/json.ts";
import { parseExactly } from "../core/numbers.ts";
import { orUndefined } from "../core/thrown.ts";

/** Deeper data may contain a cycle, so it is left to `structuredClone`. */
const MAX_DEPTH = 64;

/**
 * Returns a deep copy. `structuredClone` is slow, so it is only the fallback for data that contains
 * other kinds of objects than plain objects and arrays.
 */
export function deepCopy<T extends object>(data: T): T {
  return orUndefined(() => copyPlainData(data, 0) as T) ?? structuredClone(data);
}

/**
 * Returns a deep copy of a payload that is about to be published. An earlier plugin may have added
 * an instance such as a `URL`, whose `toJSON` `structuredClone` would lose.
 */
export function copyAsSent<T extends object>(data: T): T {
  return (orUndefined(() => copyPlainData(data, 0)) ?? parseExactly(toJson(data, "/data")!)) as T;
}

/** Copies plain objects and arrays. Throws on any other object, or at `MAX_DEPTH`. */
function copyPlainData(value: unknown, depth: number): unknown {
  if (value === null || (typeof value !== "object" && typeof value !== "function")) return value;
  // At `MAX_DEPTH` this is `false`, which matches neither prototype and so leads to the throw.
  const prototype: unknown = depth < MAX_DEPTH && Object.getPrototypeOf(value);
  if (prototype === Array.prototype) {
    return (value as unknown[]).map((item) => copyPlainData(item, depth + 1));
  }
  if (prototype !== Object.prototype) throw new TypeError("The data is not plain");
  // The spread makes a key named `__proto__` an own property, so assigning to it below is safe.
  const copy: Record<string, unknown> = { ...value };
  for (const name of Object.keys(copy)) copy[name] = copyPlainData(copy[name], depth + 1);
  return copy;
}
