/**
 * Walks a JSON Schema and its subschemas, to produce a transformed copy.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";

/** Keywords whose value maps names to subschemas. */
const SCHEMA_MAP_KEYWORDS = [
  "properties",
  "patternProperties",
  "definitions",
  "$defs",
  "dependencies",
  "dependentSchemas",
];
/** Keywords whose value is plain data, which must not be walked even if it looks like a schema. */
const DATA_KEYWORDS = ["const", "enum", "default", "examples", "dependentRequired"];

/** Returns true for any object other than an array. Boolean schemas do not count. */
export function isSchema(value: unknown): value is JsonSchema {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Copies a schema, transforming it and every subschema, parents before children.
 *
 * @param transform Receives each schema and its JSON pointer, and returns the replacement.
 */
export function mapSchemas(
  value: unknown,
  transform: (schema: JsonSchema, pointer: string) => JsonSchema,
  pointer: string = "",
): unknown {
  if (Array.isArray(value)) {
    return value.map((item, index) => mapSchemas(item, transform, `${pointer}/${index}`));
  }
  if (!isSchema(value)) return value;
  return mapInner(
    transform(value, pointer),
    (child, relativePointer) => mapSchemas(child, transform, pointer + relativePointer),
  );
}

/**
 * Copies one level of a schema. Data keywords and `x-` extensions are left unchanged.
 *
 * @param transform Receives each value that may be a subschema or an array of subschemas, and its
 *   JSON pointer relative to `schema`.
 */
export function mapInner(
  schema: JsonSchema,
  transform: (child: unknown, pointer: string) => unknown,
): JsonSchema {
  const entryMapper = (prefix: string) => ([name, child]: [string, unknown]): [string, unknown] => [
    name,
    // A JSON pointer escapes `~` as `~0` and `/` as `~1`.
    transform(child, `${prefix}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`),
  ];
  return Object.fromEntries(
    Object.entries(schema).map(([keyword, child]) => {
      if (DATA_KEYWORDS.includes(keyword) || keyword.startsWith("x-")) return [keyword, child];
      if (!SCHEMA_MAP_KEYWORDS.includes(keyword) || !isSchema(child)) {
        return entryMapper("")([keyword, child]);
      }
      return [keyword, Object.fromEntries(Object.entries(child).map(entryMapper(`/${keyword}`)))];
    }),
  );
}
