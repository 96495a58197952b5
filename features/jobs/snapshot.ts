/**
 * Copies the arguments of a job's publish when they cannot be encoded immediately, because the
 * caller may modify or reuse its objects in the meantime.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** More deeply nested data may contain a cycle, so it is not copied. Encoding reports cycles. */
const MAX_DEPTH = 64;

/** Copies the options of a job or a part, with snapshots of `data`, `meta`, `headers` and `at`. */
export function withSnapshots<Options extends object>(options: Options): Options {
  const copy = { ...options } as Record<string, unknown>;
  for (const name of ["data", "meta", "headers", "at"]) {
    if (name in copy) copy[name] = snapshotOf(copy[name]);
  }
  return copy as Options;
}

/**
 * Deep-copies plain objects, arrays and dates. Instances of other classes are shared, because a
 * schema or their `toJSON` needs the original. If copying throws, it returns `value` itself.
 */
export function snapshotOf<T>(value: T): T {
  return orUndefined(() => deepCopy(value, 0) as T) ?? value;
}

function deepCopy(value: unknown, depth: number): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (depth === MAX_DEPTH) throw new RangeError("The data nests too deep");
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype === Date.prototype) return new Date(value as Date);
  if ("toJSON" in value) return value;
  if (Array.isArray(value)) return value.map((item) => deepCopy(item, depth + 1));
  // The objects of `JSON.rawJSON` also have no prototype, and a copy would lose their meaning.
  const isDictionary = prototype === null && !("rawJSON" in value);
  if (prototype !== Object.prototype && !isDictionary) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, item]) => [name, deepCopy(item, depth + 1)]),
  );
}
