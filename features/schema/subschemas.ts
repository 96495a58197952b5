/**
 * The structure of a JSON Schema, from draft-07 to 2020-12: which keywords hold schemas, and to which part of the
 * data each applies.
 *
 * @module
 */

import { isObject, type JsonSchema } from "./json_schema.ts";

/** The part of a value that a subschema describes. */
export type Target =
  /** The value itself. */
  | "self"
  /** The member that `key` names. */
  | "member"
  /** The members whose names match the pattern `key`. */
  | "pattern"
  /** The members that the schema does not declare. */
  | "otherMembers"
  /** Every item of a list. */
  | "items"
  /** The item at the index `key`. */
  | "item"
  /** The items behind a tuple. */
  | "otherItems"
  /** No value of the data: a name, a negation, or the content of a text. */
  | "nothing"
  /** Whatever refers to it. */
  | "definition";

/** A schema directly inside another. */
export interface Subschema {
  readonly keyword: string;
  /** Its name or index in the keyword's value; undefined when it is that value. */
  readonly key: string | number | undefined;
  readonly target: Target;
  readonly schema: JsonSchema;
}

const TARGETS: ReadonlyMap<string, Target> = new Map([
  ["allOf", "self"],
  ["anyOf", "self"],
  ["oneOf", "self"],
  ["if", "self"],
  ["then", "self"],
  ["else", "self"],
  ["dependencies", "self"],
  ["dependentSchemas", "self"],
  ["properties", "member"],
  ["patternProperties", "pattern"],
  ["additionalProperties", "otherMembers"],
  ["unevaluatedProperties", "otherMembers"],
  // Beside `prefixItems` too, `items` covers the whole list, as in the contract.
  ["items", "items"],
  ["contains", "items"],
  ["prefixItems", "items"],
  ["additionalItems", "otherItems"],
  ["unevaluatedItems", "otherItems"],
  ["not", "nothing"],
  ["propertyNames", "nothing"],
  ["contentSchema", "nothing"],
  ["$defs", "definition"],
  ["definitions", "definition"],
]);

/** Keywords whose value has a schema for each name. */
const BY_NAME: readonly string[] = [
  "properties",
  "patternProperties",
  "dependencies",
  "dependentSchemas",
  "$defs",
  "definitions",
];

/** Keywords whose value names another schema. */
export const REFERENCES: readonly string[] = ["$ref", "$dynamicRef", "$recursiveRef"];

/** Lists the schemas directly inside a schema, in its own order. */
export function subschemasOf(schema: JsonSchema): Subschema[] {
  const found: Subschema[] = [];
  for (const [keyword, value] of Object.entries(schema)) {
    const target = TARGETS.get(keyword);
    if (target === undefined) continue;
    const add = (key: Subschema["key"], inner: unknown, to: Target = target): void => {
      if (isObject(inner)) found.push({ keyword, key, target: to, schema: inner });
    };
    if (BY_NAME.includes(keyword)) {
      if (isObject(value)) { for (const [name, inner] of Object.entries(value)) add(name, inner); }
    } else if (Array.isArray(value)) {
      value.forEach((inner, index) => add(index, inner, target === "items" ? "item" : target));
    } else add(undefined, value);
  }
  return found;
}

/** Copies a schema, with other schemas in the places of those directly inside it. */
export function mapSubschemas(
  schema: JsonSchema,
  map: (inner: Subschema) => JsonSchema,
): Record<string, unknown> {
  const copy: Record<string, unknown> = { ...schema };
  for (const inner of subschemasOf(schema)) {
    const { keyword, key } = inner;
    const given = schema[keyword] as object;
    if (key === undefined) copy[keyword] = map(inner);
    else {
      if (copy[keyword] === given) copy[keyword] = Array.isArray(given) ? [...given] : { ...given };
      (copy[keyword] as Record<string | number, unknown>)[key] = map(inner);
    }
  }
  return copy;
}

/** The path of what a subschema describes: `a.b`, `a[]`, `a[1]`, and `a.*` for members of any name. */
export function pathBelow(path: string, { target, key }: Subschema): string {
  switch (target) {
    case "member":
      return memberPath(path, key as string);
    case "pattern":
    case "otherMembers":
      return memberPath(path, "*");
    case "items":
    case "otherItems":
      return `${path}[]`;
    case "item":
      return `${path}[${key}]`;
    default:
      return path;
  }
}

/** Appends a member to a path. */
export function memberPath(path: string, name: string): string {
  return path === "" ? name : `${path}.${name}`;
}
