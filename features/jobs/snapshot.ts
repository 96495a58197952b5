/**
 * Copies the arguments of a publish that cannot be encoded at once, because a caller may reuse its objects.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** Deeper data may have a cycle, which the codec reports later. */
const MAX_DEPTH = 64;

/** Returns the options of a job or a part, with copies of their `data`, `meta`, `headers` and `at`. */
export function withSnapshots<Options extends object>(options: Options): Options {
  const copy = { ...options } as Record<string, unknown>;
  for (const name of ["data", "meta", "headers", "at"]) {
    if (name in copy) copy[name] = snapshotOf(copy[name]);
  }
  return copy as Options;
}

/** Copies plain objects, arrays and dates. Instances of other classes stay, because a schema or their `toJSON` needs them. */
export function snapshotOf<T>(value: T): T {
  return orUndefined(() => copyOf(value, 0) as T) ?? value;
}

function copyOf(value: unknown, depth: number): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (depth === MAX_DEPTH) throw new RangeError("The data nests too deep");
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype === Date.prototype) return new Date(value as Date);
  if ("toJSON" in value) return value;
  if (Array.isArray(value)) return value.map((item) => copyOf(item, depth + 1));
  const isDictionary = prototype === null && !("rawJSON" in value);
  if (prototype !== Object.prototype && !isDictionary) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, one]) => [name, copyOf(one, depth + 1)]),
  );
}
