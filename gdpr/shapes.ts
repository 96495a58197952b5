/**
 * Detects personal data that escapes encryption because its _shape_ (JSON type) is unexpected, so
 * that `UnusedMarks` can warn about it.
 *
 * A validator may accept more than its JSON Schema says. For example, `z.preprocess` can accept one
 * address where the schema has an array of marked addresses. That address is then not encrypted.
 *
 * @module
 */

import type { MarkGraph } from "../features/schema/marks.ts";
import type { Subschema } from "../features/schema/subschemas.ts";
import { keysOf, type MarkedValue, readField } from "./marked_values.ts";

/** Returns a field's JSON type. A falsy, `true` or empty value is not personal, and has none. */
export function jsonTypeOf(field: MarkedValue): string | undefined {
  const value = readField(field);
  if (!value || value === true) return undefined;
  if (typeof value !== "object") return typeof value === "string" ? "string" : "number";
  if (Object.keys(value).length === 0) return undefined;
  return Array.isArray(value) ? "array" : "object";
}

/** Returns true if the schema declares types for the field, and `shape` is not among them. */
export function isUndeclaredShape(shape: string, field: MarkedValue, graph: MarkGraph): boolean {
  // Follow the field's path from the root, collecting every subschema that may describe it.
  let schemas = graph.together([graph.root]);
  for (const key of keysOf(field)) {
    const steps = schemas.flatMap((schema) => graph.steps(schema));
    schemas = graph.together(
      steps.filter((step) => mayDescribe(step, key)).map(({ schema }) => schema),
    );
  }
  const declaredTypes = schemas.flatMap((schema) => schema["type"] ?? []);
  return declaredTypes.length > 0 &&
    !declaredTypes.some((type) => (type === "integer" ? "number" : type) === shape);
}

/** Returns true if a subschema may describe the field or item `name`. Patterns always count. */
function mayDescribe({ target, key }: Subschema, name: string | number): boolean {
  return target === "member" || target === "item" ? key === name : target !== "self";
}
