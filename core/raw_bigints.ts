/**
 * Lets `JSON.stringify` write a `bigint` as an integer literal.
 *
 * @module
 */

import { printsAlike } from "./numbers.ts";
import { PORTABLE_NESTING } from "./portable.ts";
import { getToJsonMethod, resolveBigint } from "./writable.ts";

/** Declares `JSON.rawJSON`, which the standard type definitions do not include yet. */
interface RawJsonApi {
  rawJSON(text: string): unknown;
}

export interface BigintReport {
  /** True if one is beyond 2^53 and has the same digits as a number, so a reader cannot tell. */
  hasAmbiguous: boolean;
}

function toRaw(value: bigint, report: BigintReport | undefined): unknown {
  if (report?.hasAmbiguous === false && !Number.isSafeInteger(Number(value))) {
    report.hasAmbiguous = printsAlike(value);
  }
  return (JSON as unknown as RawJsonApi).rawJSON(String(value));
}

/** Writes JSON with a replacer, which reaches every `bigint`, but slows down every other value. */
export function stringifyWithBigints(root: unknown, report: BigintReport | undefined): string {
  return JSON.stringify(root, function (this: Record<string, unknown>, key, value: unknown) {
    // `value` is the result of any `toJSON`, which may have rounded the original.
    const original = this[key];
    const json = typeof original === "bigint" ? resolveBigint(original, key) : value;
    return typeof json === "bigint" ? toRaw(json, report) : value;
  });
}

/**
 * Returns a value that needs no replacer for the `bigint`s in its plain objects and arrays. Only
 * the containers that lead to one are copied. A `bigint` beyond the range of a double stays.
 *
 * @param depth The number of arrays and objects that enclose the value.
 * @throws {RangeError} if the value nests deeply, which includes any cycle.
 */
export function withRawBigints(value: unknown, depth: number, report?: BigintReport): unknown {
  if (typeof value === "bigint") {
    const isWritable = Number.isFinite(Number(value)) && getToJsonMethod(value) === undefined;
    return isWritable ? toRaw(value, report) : value;
  }
  if (typeof value !== "object" || value === null || "toJSON" in value) return value;
  if (depth >= PORTABLE_NESTING) throw new RangeError("The value nests too deeply");
  if (Array.isArray(value)) {
    let items: unknown[] | undefined;
    for (let index = 0; index < value.length; index++) {
      const item: unknown = value[index];
      const raw = withRawBigints(item, depth + 1, report);
      if (raw !== item) (items ??= Array.from(value))[index] = raw;
    }
    return items ?? value;
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) return value;
  let members: Record<string, unknown> | undefined;
  for (const key in value) {
    if (!Object.prototype.hasOwnProperty.call(value, key)) continue;
    const member = (value as Record<string, unknown>)[key];
    const raw = withRawBigints(member, depth + 1, report);
    // The spread makes a key named `__proto__` an own property, so assigning to it is safe.
    if (raw !== member) (members ??= { ...value })[key] = raw;
  }
  return members ?? value;
}
