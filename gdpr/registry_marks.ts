/**
 * Reads the marks of the _registry_, which is the provider of the `schema` plugin. They may differ
 * from those of the `gdpr` plugin, and `refusals.ts` compares the two.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import type { JsonSchema } from "../features/schema/json_schema.ts";
import { type MarkedValue, markedValues } from "./marked_values.ts";
import { Marks } from "./places.ts";

const marksBySchema: WeakMap<JsonSchema, Marks> = new WeakMap();

export function marksOfRegistry(schema: JsonSchema): Marks {
  if (!marksBySchema.has(schema)) marksBySchema.set(schema, new Marks(schema));
  return marksBySchema.get(schema)!;
}

/** Returns the values of a payload that any of the registry's schemas marks. */
export function registryValues(schemas: readonly JsonSchema[], data: unknown): MarkedValue[] {
  return schemas.flatMap((schema) => markedValues(marksOfRegistry(schema).root, data));
}

/**
 * Omits the schemas that equal the plugin's own. Both plugins usually have the same schemas, and
 * the payload then need not be searched.
 */
export function schemasOtherThan(
  marks: Marks | undefined,
  schemas: readonly JsonSchema[],
): readonly JsonSchema[] {
  if (marks === undefined || schemas.length === 0) return schemas;
  return schemas.filter((schema) => !isEqual(schema, marks.graph.root));
}

const comparisons: WeakMap<JsonSchema, WeakMap<JsonSchema, boolean>> = new WeakMap();

function isEqual(schema: JsonSchema, other: JsonSchema): boolean {
  if (schema === other) return true;
  if (!comparisons.has(schema)) comparisons.set(schema, new WeakMap());
  const results = comparisons.get(schema)!;
  if (!results.has(other)) {
    const hasSameText = orUndefined(() => JSON.stringify(schema) === JSON.stringify(other));
    results.set(other, hasSameText === true);
  }
  return results.get(other)!;
}
