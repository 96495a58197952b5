/**
 * The payload validator. It implements the small, fixed subset of JSON Schema draft-07 that the
 * BabelQueue contract (the specification shared by the SDKs of all languages) defines.
 *
 * @module
 */

/**
 * A JSON Schema as a registry stores it. These keywords are checked: `type` (a name or a list of
 * names), `required`, `properties`, `additionalProperties: false`, `items` (one schema), `enum`,
 * `const`, `minLength`, `maxLength`, `minimum`. All others are ignored, including `$ref`, `pattern`
 * and combinators such as `anyOf`. The `schema` plugin warns about them.
 */
// The contract forbids any other keyword to have an effect. Contract: C278.
export type JsonSchema = { readonly [keyword: string]: unknown };

/** The reason why data does not satisfy a schema. */
// A violation is reported as `<path>: <reason>`. Contract: C283.
type ViolationReason =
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
 * @param schema The schema to check against.
 * @param value The data. A `bigint` counts as an integer.
 * @param path The value's path within the payload, or `""` for the root.
 * @returns `<path>: <reason>`, such as `items[0].sku: missing_required`, or `null` if it is valid.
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
  // The order is fixed: `const`, `enum`, `type`, then the type's own keywords. Contract: C279.
  if (Object.hasOwn(schema, "const") && !deepEqual(schema["const"], value)) {
    return violation(path, "wrong_const");
  }
  const enumValues = schema["enum"];
  if (Array.isArray(enumValues) && !enumValues.some((item) => deepEqual(item, value))) {
    return violation(path, "not_in_enum");
  }
  const types = typesOf(schema);
  if (types.length === 0) return null;
  if (!types.some((name) => TYPES[name].matches(value))) {
    return violation(path, types.length === 1 ? TYPES[types[0]!].reason : "not_in_types");
  }
  if (typeof value === "string") return validateString(schema, value, path);
  if (isNumeric(value)) return validateNumber(schema, value, path);
  if (Array.isArray(value)) return validateArray(schema, value, path);
  return isObject(value) ? validateObject(schema, value, path) : null;
}

/** A valid value of the `type` keyword. */
export type TypeName = "object" | "array" | "string" | "integer" | "number" | "boolean" | "null";

/** For each type, its test and the reason to report if a value fails the test. */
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

export function isTypeName(name: unknown): name is TypeName {
  return typeof name === "string" && Object.hasOwn(TYPES, name);
}

/** Returns a schema's allowed types, skipping unknown names. An empty list allows any type. */
export function typesOf({ type }: JsonSchema): readonly TypeName[] {
  return (Array.isArray(type) ? type : [type]).filter(isTypeName);
}

/**
 * Checks `required` in the schema's order, then the properties in the data's order. Inherited
 * properties do not count. Contract: C282, C285.
 */
function validateObject(
  schema: JsonSchema,
  value: Readonly<Record<string, unknown>>,
  path: string,
): string | null {
  const required = Array.isArray(schema["required"]) ? schema["required"] : [];
  for (const name of required) {
    if (typeof name === "string" && !Object.hasOwn(value, name)) {
      return violation(memberPath(path, name), "missing_required");
    }
  }
  const properties = isObject(schema["properties"]) ? schema["properties"] : {};
  const forbidsAdditional = schema["additionalProperties"] === false;
  for (const [name, fieldValue] of Object.entries(value)) {
    // Encoding omits an undefined field, so an optional one counts as absent.
    if (fieldValue === undefined && !required.includes(name)) continue;
    if (!Object.hasOwn(properties, name)) {
      if (forbidsAdditional) return violation(memberPath(path, name), "additional_not_allowed");
      continue;
    }
    const fieldSchema = properties[name];
    const fieldViolation = isObject(fieldSchema)
      ? validateSchema(fieldSchema, fieldValue, memberPath(path, name))
      : null;
    if (fieldViolation !== null) return fieldViolation;
  }
  return null;
}

function validateArray(schema: JsonSchema, value: readonly unknown[], path: string): string | null {
  const itemSchema = schema["items"];
  if (!isObject(itemSchema)) return null;
  for (const [index, item] of value.entries()) {
    const itemViolation = validateSchema(itemSchema, item, `${path}[${index}]`);
    if (itemViolation !== null) return itemViolation;
  }
  return null;
}

function validateNumber(schema: JsonSchema, value: number | bigint, path: string): string | null {
  const minimum = schema["minimum"];
  // A `minimum` beyond 2^53 was rounded when the schema was parsed, so round the value too.
  const isBelow = typeof minimum === "number" && Number(value) < minimum;
  return isBelow ? violation(path, "below_minimum") : null;
}

/** Lengths are in Unicode code points, not in UTF-16 units. Contract: C281. */
function validateString(
  { minLength, maxLength }: JsonSchema,
  text: string,
  path: string,
): string | null {
  if (typeof minLength === "number" && countCodePoints(text) < minLength) {
    return violation(path, "below_min_length");
  }
  const isTooLong = typeof maxLength === "number" && countCodePoints(text) > maxLength;
  return isTooLong ? violation(path, "above_max_length") : null;
}

function countCodePoints(text: string): number {
  let count = 0;
  for (const _ of text) count++;
  return count;
}

/**
 * Compares a schema's constant `a` with a value `b`. It ignores key order, and treats `1` and `1n`
 * as equal. Contract: C284.
 */
function deepEqual(a: unknown, b: unknown): boolean {
  // A constant beyond 2^53 was rounded when the schema was parsed, so round the value too.
  if (isNumeric(a) && isNumeric(b)) return typeof a === "number" ? a === Number(b) : a == b;
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length &&
      a.every((item, index) => deepEqual(item, b[index]));
  }
  if (!isObject(a) || !isObject(b)) return a === b;
  const names = Object.keys(a);
  return names.length === Object.keys(b).length &&
    names.every((name) => Object.hasOwn(b, name) && deepEqual(a[name], b[name]));
}

function isNumeric(value: unknown): value is number | bigint {
  return typeof value === "number" || typeof value === "bigint";
}

/** Returns true for an object other than an array. `null` and functions do not count. */
export function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function memberPath(path: string, name: string): string {
  return path === "" ? name : `${path}.${name}`;
}

function violation(path: string, reason: ViolationReason): string {
  return `${path === "" ? "<root>" : path}: ${reason}`;
}
