/**
 * Writes and parses the JSON of a job's record, whose result and progress may contain a `bigint`.
 *
 * A `bigint` beyond 2^53 is stored as `<digits>E0`. That is a valid JSON number, and one that
 * `JSON.stringify` never writes. So a large number such as `2 ** 60` stays a number, and a reader
 * that does not know this form gets the nearest number. A smaller `bigint` is stored as a number.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { resolveBigint } from "../../core/writable.ts";

const RAW_JSON = JSON as unknown as { rawJSON(text: string): unknown };
const STORED_BIGINT = /^(-?\d+)E0$/;

/** Serializes a handler's value, with its `toJSON` methods applied. */
export function stringifyValue(value: unknown): string | undefined {
  // A replacer is slow. Without one, a `bigint` throws, unless the application has given it `toJSON`.
  const plain = "toJSON" in BigInt.prototype ? undefined : orUndefined(() => JSON.stringify(value));
  return plain ?? JSON.stringify(value, function (this: Record<string, unknown>, name, member) {
    // `member` has been through `BigInt.prototype.toJSON`, if there is one, which may have rounded it.
    const original = typeof member === "number" ? this[name] : undefined;
    const json = typeof original === "bigint" ? resolveBigint(original, name) : member;
    return typeof json === "bigint" ? toStored(json) : json;
  });
}

/** Serializes data that holds only JSON values and bigints, such as a record or a status. */
export function stringifyStored(value: unknown): string {
  // A replacer makes `JSON.stringify` much slower, and few records need one.
  if (!holdsBigint(value)) return JSON.stringify(value);
  return JSON.stringify(value, function (this: Record<string, unknown>, name, member) {
    // Read the original, because an application may define `BigInt.prototype.toJSON`.
    const original = this[name];
    return typeof original === "bigint" ? toStored(original) : member;
  });
}

/** Parses the text from `stringifyValue` or `stringifyStored`. */
export function parseStored(text: string): unknown {
  if (!text.includes("E0")) return JSON.parse(text);
  return JSON.parse(text, (_, value, { source = "" }: { source?: string } = {}) => {
    const digits = typeof value === "number" ? STORED_BIGINT.exec(source)?.[1] : undefined;
    return digits === undefined ? value : BigInt(digits);
  });
}

function toStored(value: bigint): unknown {
  return Number.isSafeInteger(Number(value)) ? Number(value) : RAW_JSON.rawJSON(`${value}E0`);
}

function holdsBigint(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return typeof value === "bigint";
  return Object.values(value).some(holdsBigint);
}
