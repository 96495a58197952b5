/**
 * Describes how JSON Schemas nest, from draft-07 to 2020-12: which keywords contain subschemas, and
 * which part of the data each subschema applies to.
 *
 * @module
 */

import { isObject, type JsonSchema } from "./json_schema.ts";

/** The part of a value that a subschema describes. */
export type Target =
  /** The value itself. */
  | "self"
  /** The object member named `key`. */
  | "member"
  /** The members whose names match the pattern `key`. */
  | "pattern"
  /** The members that the schema does not declare. */
  | "otherMembers"
  /** Every item of an array. */
  | "items"
  /** The item at the index `key`. */
  | "item"
  /** The items after those of a tuple. */
  | "otherItems"
  /** No value in the data: the subschema describes a key, a negation, or a string's content. */
  | "nothing"
  /** Nothing by itself: the subschema applies wherever it is referenced. */
  | "definition";

/** A schema that is nested directly inside another, under `keyword`. */
export interface Subschema {
  readonly keyword: string;
  /** The name or index within the keyword's value, or `undefined` if the value is the subschema. */
  readonly key: string | number | undefined;
  readonly target: Target;
  readonly schema: JsonSchema;
}

const TARGETS_BY_KEYWORD: ReadonlyMap<string, Target> = new Map([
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
  // The BabelQueue contract applies `items` to the whole array, even if `prefixItems` is present.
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

/** Keywords whose value maps names to schemas. */
const SCHEMA_MAP_KEYWORDS: readonly string[] = [
  "properties",
  "patternProperties",
  "dependencies",
  "dependentSchemas",
  "$defs",
  "definitions",
];

export const REFERENCE_KEYWORDS: readonly string[] = ["$ref", "$dynamicRef", "$recursiveRef"];

/** Lists a schema's direct subschemas in key order. Skips the schemas `true` and `false`. */
export function subschemasOf(schema: JsonSchema): Subschema[] {
  const subschemas: Subschema[] = [];
  for (const [keyword, value] of Object.entries(schema)) {
    const target = TARGETS_BY_KEYWORD.get(keyword);
    if (target === undefined) continue;
    const add = (key: Subschema["key"], inner: unknown, innerTarget: Target = target): void => {
      if (isObject(inner)) subschemas.push({ keyword, key, target: innerTarget, schema: inner });
    };
    if (SCHEMA_MAP_KEYWORDS.includes(keyword)) {
      if (isObject(value)) { for (const [name, inner] of Object.entries(value)) add(name, inner); }
    } else if (Array.isArray(value)) {
      // In a list under `items` or `prefixItems`, each schema describes one position of a tuple.
      value.forEach((inner, index) => add(index, inner, target === "items" ? "item" : target));
    } else add(undefined, value);
  }
  return subschemas;
}

/** Returns a copy of `schema` with each direct subschema replaced by the result of `transform`. */
export function mapSubschemas(
  schema: JsonSchema,
  transform: (inner: Subschema) => JsonSchema,
): Record<string, unknown> {
  const copy: Record<string, unknown> = { ...schema };
  for (const subschema of subschemasOf(schema)) {
    const { keyword, key } = subschema;
    const container = schema[keyword] as object;
    if (key === undefined) copy[keyword] = transform(subschema);
    else {
      // Copy the keyword's array or object before the first write, to leave `schema` unchanged.
      if (copy[keyword] === container) {
        copy[keyword] = Array.isArray(container) ? [...container] : { ...container };
      }
      (copy[keyword] as Record<string | number, unknown>)[key] = transform(subschema);
    }
  }
  return copy;
}

/** Extends a data path by one subschema: `a.b`, `a[]`, `a[1]`, or `a.*` for members of any name. */
export function extendPath(path: string, { target, key }: Subschema): string {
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

/** Appends a member's name to a data path. The root's path is `""`. */
export function memberPath(path: string, name: string): string {
  return path === "" ? name : `${path}.${name}`;
}
