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

const RAW_JSON = JSON as unknown as {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
};

/** Matches a number with a fraction, an exponent or 16 digits, and `-0`. It also sees strings. */
const MAY_BE_RESPELT = /[:,[]\s*(?:-?\d{1,15}[.eE]|-?\d{16}|-0)/;

/** Returns true for an exact number. */
export function isExactNumber(value: unknown): value is { readonly rawJSON: string } {
  return RAW_JSON.isRawJSON(value);
}

/**
 * Returns true for an array or a plain object. An exact number is neither, and nor is a value with
 * its own JSON form, such as a `Date` that a plugin has added, which a copy would empty.
 */
export function isContainer(value: unknown): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null || isExactNumber(value)) return false;
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return false;
  return Array.isArray(value) || [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/** Returns a container's own member, or undefined if there is none. */
export function getOwnMember(value: unknown, name: string): unknown {
  return isContainer(value) && Object.hasOwn(value, name) ? value[name] : undefined;
}

/** Copies a container, with each member transformed. */
export function mapMembers(
  container: object,
  transform: (member: unknown, name: string) => unknown,
): unknown {
  if (Array.isArray(container)) return container.map((item, index) => transform(item, `${index}`));
  return Object.fromEntries(
    Object.entries(container).map(([name, member]) => [name, transform(member, name)]),
  );
}

/** Parses JSON, with every number as an exact number. */
export function parseWithLiterals(text: string): unknown {
  return JSON.parse(
    text,
    (_, value, { source = "" }: { source?: string } = {}) =>
      typeof value === "number" ? RAW_JSON.rawJSON(source) : value,
  );
}

/**
 * Parses the text of an object, with an exact number only where parsing could change the literal.
 * This takes far less memory than `parseWithLiterals` if the text has no such number.
 */
export function parseKeepingLiterals(text: string): unknown {
  if (!MAY_BE_RESPELT.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, { source = "" }: { source?: string } = {}) => {
    if (typeof value !== "number") return value;
    const isUnchanged = source === `${value}` && Math.abs(value) <= Number.MAX_SAFE_INTEGER;
    return isUnchanged ? value : RAW_JSON.rawJSON(source);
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
 * Copies a value, switching each integer beyond 2^53 at or below one of `paths` between `bigint` and
 * number, if both types print the same digits.
 */
export function switchLongIntegers(value: unknown, paths: readonly (readonly string[])[]): unknown {
  if (paths.length === 0) return value;
  if (isContainer(value)) {
    const isCovered = paths.some((path) => path.length === 0);
    const pathsIn = (name: string): string[][] =>
      isCovered ? [[]] : paths.filter(([first]) => first === name).map((path) => path.slice(1));
    return mapMembers(value, (member, name) => switchLongIntegers(member, pathsIn(name)));
  }
  if (typeof value !== "bigint" && typeof value !== "number") return value;
  const digits = `${Number(value)}`;
  if (Number.isSafeInteger(Number(value)) || !/^-?\d+$/.test(digits)) return value;
  if (typeof value === "number") return BigInt(digits);
  return `${value}` === digits ? Number(value) : value;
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
