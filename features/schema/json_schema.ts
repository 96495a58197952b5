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
  const found = findViolation(schema, value);
  if (found === null) return null;
  const fullPath = found.steps.reduceRight<string>(appendStep, path);
  return `${fullPath === "" ? "<root>" : fullPath}: ${found.reason}`;
}

/** A violation. Its path is collected as the search returns, so valid data pays nothing for it. */
interface Violation {
  readonly reason: ViolationReason;
  /** The names and indexes that lead to the value, innermost first. */
  readonly steps: (string | number)[];
}

function findViolation(schema: JsonSchema, value: unknown): Violation | null {
  // The order is fixed: `const`, `enum`, `type`, then the type's own keywords. Contract: C279.
  if (Object.hasOwn(schema, "const") && !deepEqual(schema["const"], value)) {
    return violation("wrong_const");
  }
  const { enum: enumValues, type } = schema;
  if (Array.isArray(enumValues) && !isInEnum(enumValues, value)) return violation("not_in_enum");
  if (type === undefined) return null;
  if (Array.isArray(type) ? !hasAnyType(value, type) : !hasType(value, type)) {
    const types = typesOf(schema);
    if (types.length === 0) return null;
    return violation(types.length === 1 ? TYPE_REASONS[types[0]!] : "not_in_types");
  }
  if (typeof value === "string") return validateString(schema, value);
  if (isNumeric(value)) return validateNumber(schema, value);
  if (Array.isArray(value)) return validateArray(schema, value);
  return isObject(value) ? validateObject(schema, value) : null;
}

function isInEnum(enumValues: readonly unknown[], value: unknown): boolean {
  if (typeof value === "string") return enumValues.includes(value);
  return enumValues.some((item) => deepEqual(item, value));
}

export type TypeName = "object" | "array" | "string" | "integer" | "number" | "boolean" | "null";

export const TYPE_REASONS: Readonly<Record<TypeName, ViolationReason>> = {
  object: "not_an_object",
  array: "not_an_array",
  string: "not_a_string",
  integer: "not_an_integer",
  number: "not_a_number",
  boolean: "not_a_boolean",
  null: "not_null",
};

/** Returns true if a value is of the named type. An unknown name matches nothing. */
function hasType(value: unknown, name: unknown): boolean {
  switch (name) {
    case "string":
      return typeof value === "string";
    case "object":
      return isObject(value);
    case "integer":
      return typeof value === "bigint" || Number.isInteger(value);
    case "number":
      return isNumeric(value);
    case "array":
      return Array.isArray(value);
    case "boolean":
      return typeof value === "boolean";
    case "null":
      return value === null;
    default:
      return false;
  }
}

function hasAnyType(value: unknown, names: readonly unknown[]): boolean {
  return names.some((name) => hasType(value, name));
}

export function isTypeName(name: unknown): name is TypeName {
  return typeof name === "string" && Object.hasOwn(TYPE_REASONS, name);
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
): Violation | null {
  const required = Array.isArray(schema["required"]) ? schema["required"] : [];
  for (const name of required) {
    if (typeof name === "string" && !Object.hasOwn(value, name)) {
      return within(name, violation("missing_required"));
    }
  }
  const properties = isObject(schema["properties"]) ? schema["properties"] : {};
  const forbidsAdditional = schema["additionalProperties"] === false;
  // Engines optimize this form of loop and test, which makes no list of the names.
  for (const name in value) {
    if (!Object.prototype.hasOwnProperty.call(value, name)) continue;
    const fieldValue = value[name];
    // Encoding omits an undefined field, so an optional one counts as absent.
    if (fieldValue === undefined && !required.includes(name)) continue;
    if (!Object.hasOwn(properties, name)) {
      if (forbidsAdditional) return within(name, violation("additional_not_allowed"));
      continue;
    }
    const fieldSchema = properties[name];
    const found = isObject(fieldSchema) ? findViolation(fieldSchema, fieldValue) : null;
    if (found !== null) return within(name, found);
  }
  return null;
}

function validateArray(schema: JsonSchema, value: readonly unknown[]): Violation | null {
  const itemSchema = schema["items"];
  if (!isObject(itemSchema)) return null;
  for (let index = 0; index < value.length; index++) {
    const found = findViolation(itemSchema, value[index]);
    if (found !== null) return within(index, found);
  }
  return null;
}

function validateNumber(schema: JsonSchema, value: number | bigint): Violation | null {
  const minimum = schema["minimum"];
  // A `minimum` beyond 2^53 was rounded when the schema was parsed, so round the value too.
  const isBelow = typeof minimum === "number" && Number(value) < minimum;
  return isBelow ? violation("below_minimum") : null;
}

/** Lengths are in Unicode code points, not in UTF-16 units. Contract: C281. */
function validateString({ minLength, maxLength }: JsonSchema, text: string): Violation | null {
  // A code point takes one or two units, so only a text near a limit needs to be counted.
  const isTooShort = typeof minLength === "number" && text.length < 2 * minLength &&
    countCodePoints(text) < minLength;
  if (isTooShort) return violation("below_min_length");
  const isTooLong = typeof maxLength === "number" && text.length > maxLength &&
    countCodePoints(text) > maxLength;
  return isTooLong ? violation("above_max_length") : null;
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

function violation(reason: ViolationReason): Violation {
  return { reason, steps: [] };
}

/** Records that a violation lies in the member or item `step` of the current value. */
function within(step: string | number, found: Violation): Violation {
  found.steps.push(step);
  return found;
}

function appendStep(path: string, step: string | number): string {
  if (typeof step === "number") return `${path}[${step}]`;
  return path === "" ? step : `${path}.${step}`;
}
