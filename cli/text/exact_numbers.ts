/**
 * Preserves the _literal_ of each number, which is its text in the JSON. Parsing rounds a long
 * number, and turns `2.0` into `2`, which is another type in many languages. So the tools carry
 * literals as _exact numbers_: `JSON.rawJSON` values, which `JSON.stringify` writes verbatim.
 *
 * Schemas and plugins do not know such values, and get the result of `withParsedNumbers` instead.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import {
  exactNumber,
  getOwnMember,
  isContainer,
  isExactNumber,
  mapMembers,
  parseWithLiterals,
} from "@bq/core/operations";

/** Matches a number with a fraction, an exponent or 16 digits, and `-0`. It also sees strings. */
const MAY_BE_RESPELT = /[:,[]\s*(?:-?\d{1,15}[.eE]|-?\d{16}|-0)/;

/**
 * Parses the text of an object, with an exact number only where parsing could change the literal.
 * This takes far less memory than `parseWithLiterals` if the text has no such number.
 */
export function parseKeepingLiterals(text: string): unknown {
  if (!MAY_BE_RESPELT.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, { source = "" }: { source?: string } = {}) => {
    if (typeof value !== "number") return value;
    const isUnchanged = source === `${value}` && Math.abs(value) <= Number.MAX_SAFE_INTEGER;
    return isUnchanged ? value : exactNumber(source);
  });
}

/** Copies a value with its exact numbers parsed. An integer beyond 2^53 becomes a `bigint`. */
export function withParsedNumbers<Value>(value: Value): Value {
  if (isContainer(value)) return mapMembers(value, withParsedNumbers) as Value;
  if (!isExactNumber(value)) return value;
  const number = Number(value.rawJSON);
  const isLongInteger = !Number.isSafeInteger(number) && /^-?\d+$/.test(value.rawJSON);
  return (isLongInteger ? BigInt(value.rawJSON) : number) as Value;
}

/**
 * Returns `data` for printing, with the literals that it has in `body`. A number that was changed
 * since it was parsed from `body` is left as it is.
 */
export function withExactNumbers(data: JsonObject, body: Uint8Array): JsonObject {
  const text = new TextDecoder().decode(body);
  if (!MAY_BE_RESPELT.test(text)) return data;
  try {
    return restoreLiterals(data, getOwnMember(parseKeepingLiterals(text), "data"));
  } catch {
    // The body is nested too deeply for `JSON.parse` with a reviver.
    return data;
  }
}

/** Returns `data` for editing, with every number as the exact number that it has in `body`. */
export function withAllLiterals(data: JsonObject, body: Uint8Array): JsonObject {
  const envelope = parseWithLiterals(new TextDecoder().decode(body));
  return restoreLiterals(data, getOwnMember(envelope, "data"));
}

/** Copies `value`, replacing each number with the equal exact number at its position in `exact`. */
export function restoreLiterals<Value>(value: Value, exact: unknown): Value {
  if (isExactNumber(exact)) {
    return isParsedFrom(value, exact.rawJSON) ? exact as Value : value;
  }
  if (!isContainer(value) || !isContainer(exact)) return value;
  return mapMembers(
    value,
    (member, name) => restoreLiterals(member, getOwnMember(exact, name)),
  ) as Value;
}

function isParsedFrom(value: unknown, literal: string): boolean {
  if (typeof value !== "bigint") return value === Number(literal);
  // A long fraction may be rounded to an integer, which a plugin then reads as a `bigint`.
  return `${value}` === literal || (/[.eE]/.test(literal) && `${value}` === `${Number(literal)}`);
}
