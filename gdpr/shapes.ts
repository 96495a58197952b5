/**
 * Finds data that escapes its marks by its shape. A validator may accept more than its JSON Schema says:
 * `z.preprocess` can take one address for a list of marked addresses, and that address is then not encrypted.
 *
 * @module
 */

import type { MarkGraph } from "../features/schema/marks.ts";
import type { Subschema } from "../features/schema/subschemas.ts";
import { keysOf, type MarkedValue, valueOf } from "./marks.ts";

/** Returns the JSON type of a value, or undefined if it is too empty to be personal. */
export function shapeOf(member: MarkedValue): string | undefined {
  const value = valueOf(member);
  if (!value || value === true) return undefined;
  if (typeof value !== "object") return typeof value === "string" ? "string" : "number";
  if (Object.keys(value).length === 0) return undefined;
  return Array.isArray(value) ? "array" : "object";
}

/** Returns true if the schema declares types for a field, and none of its alternatives has this one. */
export function isUndeclared(shape: string, member: MarkedValue, graph: MarkGraph): boolean {
  let schemas = graph.together([graph.root]);
  for (const key of keysOf(member)) {
    const steps = schemas.flatMap((schema) => graph.steps(schema));
    schemas = graph.together(
      steps.filter((step) => mayCover(step, key)).map(({ schema }) => schema),
    );
  }
  const types = schemas.flatMap((schema) => schema["type"] ?? []);
  return types.length > 0 &&
    !types.some((type) => (type === "integer" ? "number" : type) === shape);
}

function mayCover({ target, key }: Subschema, name: string | number): boolean {
  return target === "member" || target === "item" ? key === name : target !== "self";
}
