/**
 * Rewrites a JSON Schema and the schemas inside it.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";

/** Keywords whose value has a schema under each name. */
const NAMED = [
  "properties",
  "patternProperties",
  "definitions",
  "$defs",
  "dependencies",
  "dependentSchemas",
];
/** Keywords whose value is data, which may look like a schema. */
const DATA = ["const", "enum", "default", "examples"];

/** Returns true for an object that is no list. */
export function isSchema(value: unknown): value is JsonSchema {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Copies a schema, from the outside in.
 *
 * @param change Gets each schema with its JSON pointer, and returns what stands in its place.
 */
export function mapSchemas(
  value: unknown,
  change: (schema: JsonSchema, pointer: string) => JsonSchema,
  pointer: string = "",
): unknown {
  const below = (at: string) => ([name, inner]: [string, unknown]): [string, unknown] => [
    name,
    mapSchemas(inner, change, `${at}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`),
  ];
  if (Array.isArray(value)) {
    return Object.entries(value).map(below(pointer)).map(([, item]) => item);
  }
  if (!isSchema(value)) return value;
  return Object.fromEntries(
    Object.entries(change(value, pointer)).map(([keyword, inner]) => {
      if (DATA.includes(keyword) || keyword.startsWith("x-")) return [keyword, inner];
      if (!NAMED.includes(keyword) || !isSchema(inner)) return below(pointer)([keyword, inner]);
      return [
        keyword,
        Object.fromEntries(Object.entries(inner).map(below(`${pointer}/${keyword}`))),
      ];
    }),
  );
}
