/**
 * Preserves the exact digits of a message's numbers for display. Parsing JSON rounds long numbers
 * to doubles, so this module parses the body again and substitutes `JSON.rawJSON` values for them.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";

const RAW_JSON = JSON as unknown as {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
};

/** Matches a number with enough digits, or a large enough exponent, to be rounded in a double. */
const MAY_BE_ROUNDED = /\d[\d.]{16}|\d[eE][+-]?\d{3}/;

/** Returns true for a number from `withExactNumbers`, which `JSON.stringify` writes verbatim. */
export function isExactNumber(value: unknown): boolean {
  return RAW_JSON.isRawJSON(value);
}

/**
 * Returns `data`, for printing only, with each rounded number restored to its original digits from
 * `body`. A number that was changed since it was parsed from `body` is left as it is.
 */
export function withExactNumbers(data: JsonObject, body: Uint8Array): JsonObject {
  const text = new TextDecoder().decode(body);
  if (!MAY_BE_ROUNDED.test(text)) return data;
  try {
    return overlay(data, JSON.parse(text, keepDigits).data) as JsonObject;
  } catch {
    // The body is nested too deeply for `JSON.parse` with a reviver.
    return data;
  }
}

function keepDigits(_: string, value: unknown, { source = "" }: { source?: string } = {}): unknown {
  return typeof value === "number" && MAY_BE_ROUNDED.test(source)
    ? RAW_JSON.rawJSON(source)
    : value;
}

/** Copies `value`, taking each exact number from the same position in the reparsed `exact`. */
function overlay(value: unknown, exact: unknown): unknown {
  if (isExactNumber(exact)) return value === Number(JSON.stringify(exact)) ? exact : value;
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((item, index) => overlay(item, Object(exact)[index]));
  return Object.fromEntries(
    Object.entries(value).map(([name, member]) => [name, overlay(member, Object(exact)[name])]),
  );
}
