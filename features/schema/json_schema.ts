/**
 * The payload validator of the contract: a small, closed part of JSON Schema draft-07.
 *
 * @module
 */

/**
 * A JSON Schema as a registry stores it. These keywords are checked: `type` (a name or a list of
 * names), `required`, `properties`, `additionalProperties: false`, `items` (one schema), `enum`,
 * `const`, `minLength`, `maxLength`, `minimum`. Others are not checked, `$ref`, `pattern` and
 * combinators included; the plugin warns of them.
 */
// Contract: C278.
export type JsonSchema = { readonly [keyword: string]: unknown };

/** The reason why data does not satisfy a schema. */
// Contract: C283.
export type ViolationReason =
  | "wrong_const"
  | "not_in_enum"
  | "not_an_object"
  | "missing_required"
  | "additional_not_allowed"
  | "not_an_array"
  | "not_a_string"
  | "below_min_length"
  | "above_max_length"
  | "not_an_integer"
  | "not_a_number"
  | "below_minimum"
  | "not_a_boolean"
  | "not_null"
  | "not_in_types";

/**
 * Finds the first violation of a schema.
 *
 * @param schema The schema.
 * @param value The data; a `bigint` counts as an integer.
 * @param path Path of the value, empty for the root.
 * @returns `<path>: <reason>`, for instance `items[0].sku: missing_required`, or `null`.
 *
 * @example The first violation
 * ```ts
 * import { validateSchema } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schema = { type: "object", required: ["order_id"] };
 * assert.equal(validateSchema(schema, { order_id: 1042 }), null);
 * assert.equal(validateSchema(schema, {}), "order_id: missing_required");
 * assert.equal(validateSchema(schema, null), "<root>: not_an_object");
 * ```
 */
export function validateSchema(schema: JsonSchema, value: unknown, path = ""): string | null {
  // Contract: C279: `const`, then `enum`, then `type` and what depends on it.
  if (Object.hasOwn(schema, "const") && !equal(schema["const"], value)) {
    return violation(path, "wrong_const");
  }
  const allowed = schema["enum"];
  if (Array.isArray(allowed) && !allowed.some((item) => equal(item, value))) {
    return violation(path, "not_in_enum");
  }
  const types = typesOf(schema);
  if (types.length === 0) return null;
  if (!types.some((name) => TYPES[name].matches(value))) {
    return violation(path, types.length === 1 ? TYPES[types[0]!].reason : "not_in_types");
  }
  if (typeof value === "string") return ofString(schema, value, path);
  if (isNumeric(value)) return ofNumber(schema, value, path);
  if (Array.isArray(value)) return ofArray(schema, value, path);
  return isObject(value) ? ofObject(schema, value, path) : null;
}

/** A name that `type` can have. */
export type TypeName = "object" | "array" | "string" | "integer" | "number" | "boolean" | "null";

/** The test of each type, and the reason when a value fails it. */
export const TYPES: Readonly<
  Record<TypeName, { matches(value: unknown): boolean; readonly reason: ViolationReason }>
> = {
  object: { matches: isObject, reason: "not_an_object" },
  array: { matches: Array.isArray, reason: "not_an_array" },
  string: { matches: (value) => typeof value === "string", reason: "not_a_string" },
  integer: {
    matches: (value) => typeof value === "bigint" || Number.isInteger(value),
    reason: "not_an_integer",
  },
  number: { matches: isNumeric, reason: "not_a_number" },
  boolean: { matches: (value) => typeof value === "boolean", reason: "not_a_boolean" },
  null: { matches: (value) => value === null, reason: "not_null" },
};

/** Returns true for the name of a type. */
export function isTypeName(name: unknown): name is TypeName {
  return typeof name === "string" && Object.hasOwn(TYPES, name);
}

/** Returns the types that a schema allows. An unknown name is skipped, and no type allows every value. */
export function typesOf({ type }: JsonSchema): readonly TypeName[] {
  return (Array.isArray(type) ? type : [type]).filter(isTypeName);
}

/** `required` in its own order, then the members in the order of the data. Contract: C282, C285. */
function ofObject(
  schema: JsonSchema,
  value: Readonly<Record<string, unknown>>,
  path: string,
): string | null {
  const required = schema["required"];
  for (const name of Array.isArray(required) ? required : []) {
    if (typeof name === "string" && !Object.hasOwn(value, name)) {
      return violation(member(path, name), "missing_required");
    }
  }
  const properties = isObject(schema["properties"]) ? schema["properties"] : {};
  const closed = schema["additionalProperties"] === false;
  for (const [name, item] of Object.entries(value)) {
    if (!Object.hasOwn(properties, name)) {
      if (closed) return violation(member(path, name), "additional_not_allowed");
      continue;
    }
    const inner = properties[name];
    const found = isObject(inner) ? validateSchema(inner, item, member(path, name)) : null;
    if (found !== null) return found;
  }
  return null;
}

function ofArray(schema: JsonSchema, value: readonly unknown[], path: string): string | null {
  const items = schema["items"];
  if (!isObject(items)) return null;
  for (const [index, item] of value.entries()) {
    const found = validateSchema(items, item, `${path}[${index}]`);
    if (found !== null) return found;
  }
  return null;
}

function ofNumber(schema: JsonSchema, value: number | bigint, path: string): string | null {
  const least = schema["minimum"];
  return typeof least === "number" && value < least ? violation(path, "below_minimum") : null;
}

/** Lengths are in Unicode code points, not in UTF-16 units. Contract: C281. */
function ofString({ minLength, maxLength }: JsonSchema, text: string, path: string): string | null {
  if (typeof minLength === "number" && codePoints(text) < minLength) {
    return violation(path, "below_min_length");
  }
  const isLong = typeof maxLength === "number" && codePoints(text) > maxLength;
  return isLong ? violation(path, "above_max_length") : null;
}

function codePoints(text: string): number {
  let count = 0;
  for (const _ of text) count++;
  return count;
}

/** Deep equality: the order of members does not matter, numbers compare by value. Contract: C284. */
function equal(a: unknown, b: unknown): boolean {
  if (isNumeric(a) && isNumeric(b)) return a == b;
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length &&
      a.every((item, index) => equal(item, b[index]));
  }
  if (!isObject(a) || !isObject(b)) return a === b;
  const names = Object.keys(a);
  return names.length === Object.keys(b).length &&
    names.every((name) => Object.hasOwn(b, name) && equal(a[name], b[name]));
}

function isNumeric(value: unknown): value is number | bigint {
  return typeof value === "number" || typeof value === "bigint";
}

/**
 * Tells whether a value is an object that is no list.
 *
 * @param value Anything.
 * @returns Whether it is one.
 */
export function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function member(path: string, name: string): string {
  return path === "" ? name : `${path}.${name}`;
}

function violation(path: string, reason: ViolationReason): string {
  return `${path === "" ? "<root>" : path}: ${reason}`;
}
