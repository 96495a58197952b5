/**
 * Shows the numbers of a message with the digits that its body has.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";

const RAW = JSON as unknown as {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
};

/** Only a number with so many digits, or with such an exponent, loses something in a double. */
const MAY_BE_ROUNDED = /\d[\d.]{16}|\d[eE][+-]?\d{3}/;

/** Returns true for a number that {@linkcode withExactNumbers} has replaced. `JSON.stringify` writes its digits. */
export function isExactNumber(value: unknown): boolean {
  return RAW.isRawJSON(value);
}

/** Returns a copy of a message's data, only for printing. A number that is not the body's any more stays. */
export function withExactNumbers(data: JsonObject, body: Uint8Array): JsonObject {
  const text = new TextDecoder().decode(body);
  if (!MAY_BE_ROUNDED.test(text)) return data;
  try {
    return overlaid(data, JSON.parse(text, keepDigits).data) as JsonObject;
  } catch {
    // It nests too deep for a reviver.
    return data;
  }
}

function keepDigits(_: string, value: unknown, { source = "" }: { source?: string } = {}): unknown {
  return typeof value === "number" && MAY_BE_ROUNDED.test(source) ? RAW.rawJSON(source) : value;
}

function overlaid(value: unknown, exact: unknown): unknown {
  if (isExactNumber(exact)) return value === Number(JSON.stringify(exact)) ? exact : value;
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((item, at) => overlaid(item, Object(exact)[at]));
  return Object.fromEntries(
    Object.entries(value).map(([name, one]) => [name, overlaid(one, Object(exact)[name])]),
  );
}
