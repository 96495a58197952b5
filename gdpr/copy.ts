/**
 * Copies a payload, so that its marked members can be replaced.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";

/** Deeper data may have a cycle. */
const MAX_DEPTH = 64;

/** A deep copy. `structuredClone` is slow, so it only gets data with more than plain objects and lists. */
export function copyOf<T extends object>(data: T): T {
  return orUndefined(() => plainCopy(data, 0) as T) ?? structuredClone(data);
}

function plainCopy(value: unknown, depth: number): unknown {
  if (value === null || (typeof value !== "object" && typeof value !== "function")) return value;
  const prototype: unknown = depth < MAX_DEPTH && Object.getPrototypeOf(value);
  if (prototype === Array.prototype) {
    return (value as unknown[]).map((item) => plainCopy(item, depth + 1));
  }
  if (prototype !== Object.prototype) throw new TypeError("The data is not plain");
  // After the spread, a member called `__proto__` is an own one, and is assigned like any other.
  const copy: Record<string, unknown> = { ...value };
  for (const name of Object.keys(copy)) copy[name] = plainCopy(copy[name], depth + 1);
  return copy;
}
