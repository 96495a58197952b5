/**
 * Rejects _opaque_ types in a zod or valibot schema: types such as a map, a set or a custom check,
 * whose contents are missing from the exported JSON Schema. An encryption mark (`x-gdpr-sensitive`)
 * inside them would be lost.
 *
 * A library's converter does not know which field it is converting. The export therefore only tags
 * these types, and this module finds their fields afterwards.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { MARK, MarkGraph, markOf } from "./marks.ts";
import { extendPath, mapSubschemas } from "./subschemas.ts";

/** The keyword that tags an opaque type. Its value is the library's name for the type. */
export const OPAQUE_TAG = "x-bq-opaque";

/**
 * Returns the exported schema with its tags removed. An opaque type is allowed inside a marked
 * field, which is encrypted as a whole. A `custom` type is also allowed if its mark is `false`.
 *
 * @throws {Error} naming the field and the fix, if a type could leave personal data unencrypted.
 */
export function checkOpaqueTypes(exported: JsonSchema): JsonSchema {
  const graph = new MarkGraph(exported);
  // Breadth-first search: the loop also visits the entries that it adds.
  const pathsByField = new Map([[exported, ""]]);
  for (const [field, path] of pathsByField) {
    // The field's schema and all others that describe the same value, such as `anyOf` branches.
    const alternatives = graph.together([field]);
    if (alternatives.some((schema) => markOf(schema) !== null)) continue;
    // The alternatives that the author has not declared free of personal data with a `false` mark.
    const unreviewed = field[MARK] === false
      ? []
      : graph.together([field], ({ schema }) => schema[MARK] !== false);
    for (const schema of alternatives) {
      const type = schema[OPAQUE_TAG];
      const isHarmless = type === undefined || (type === "custom" && !unreviewed.includes(schema));
      if (!isHarmless) throw new Error(describeOpaqueType(String(type), path));
      for (const step of graph.steps(schema)) {
        if (step.target === "self" || pathsByField.has(step.schema)) continue;
        pathsByField.set(step.schema, extendPath(path, step));
      }
    }
  }
  return withoutTags(exported);
}

function withoutTags({ [OPAQUE_TAG]: _tag, ...schema }: JsonSchema): JsonSchema {
  return mapSubschemas(schema, (inner) => withoutTags(inner.schema));
}

function describeOpaqueType(type: string, path: string): string {
  const subject = `'${path || "<root>"}' has the type '${type}'`;
  if (type === "custom") {
    const advice = path === ""
      ? `Use an object schema, or set '${MARK}' to false if the payload has no personal data`
      : `Set '${MARK}' on the field itself: true to encrypt it, false if it has no personal data`;
    return `${subject}, whose validation function may call another schema. Encryption marks in ` +
      `that schema cannot be detected, so personal data could stay unencrypted. ${advice}`;
  }
  const advice = type === "map" || type === "set"
    ? `publish an array, and transform it into a ${type}`
    : type.startsWith("non_")
    ? "declare the field without v.required(), v.nonOptional(), v.nonNullable() or v.nonNullish()"
    : "use a JSON type";
  return `${subject}, which JSON Schema cannot express, ` +
    `so any encryption mark inside it would be lost; ${advice}`;
}
