/**
 * Detects personal data that escapes encryption because its _shape_ (JSON type) is unexpected.
 *
 * A validator may accept more than its JSON Schema says. For example, `z.preprocess` can accept one
 * address where the schema has an array of marked addresses. No mark applies to that address.
 *
 * @module
 */

import { isObject, type JsonSchema } from "../features/schema/json_schema.ts";
import type { MarkGraph } from "../features/schema/marks.ts";
import type { Subschema } from "../features/schema/subschemas.ts";
import { keysOf, type MarkedValue, readField } from "./marked_values.ts";
import type { PayloadPosition } from "./places.ts";

/** The shapes that each place is known to allow. */
const declaredShapes: WeakMap<PayloadPosition, Set<string>> = new WeakMap();

/** Returns a field's JSON type. A falsy, `true` or empty value is not personal, and has none. */
export function jsonTypeOf(field: MarkedValue): string | undefined {
  const value = readField(field);
  if (!value || value === true) return undefined;
  if (typeof value !== "object") return typeof value === "string" ? "string" : "number";
  if (Object.keys(value).length === 0) return undefined;
  return Array.isArray(value) ? "array" : "object";
}

/** Returns true if the schema declares types for the field, and its value has none of them. */
export function hasUndeclaredShape(field: MarkedValue, graph: MarkGraph): boolean {
  const shape = jsonTypeOf(field);
  if (shape === undefined || declaredShapes.get(field.place)?.has(shape)) return false;
  const schemas = keysOf(field).reduce(
    (outer, key) => schemasOfChild(outer, key, graph),
    graph.together([graph.root]),
  );
  const types = schemas.flatMap(declaredTypesOf);
  const isDeclared = types.length === 0 || types.includes(shape) ||
    schemas.some((schema) => acceptsAnyValue(schema, graph));
  if (isDeclared) {
    declaredShapes.set(
      field.place,
      (declaredShapes.get(field.place) ?? new Set<string>()).add(shape),
    );
  }
  return !isDeclared;
}

function declaredTypesOf(schema: JsonSchema): unknown[] {
  const constants = "const" in schema ? [schema["const"]] : [schema["enum"] ?? []].flat();
  const types = [schema["type"] ?? constants.map((constant) => typeof constant)].flat();
  return types.map((type) => type === "integer" ? "number" : type);
}

/** Returns true for a schema that says nothing about its value, such as `{}`. */
export function acceptsAnyValue(schema: JsonSchema, graph: MarkGraph): boolean {
  return declaredTypesOf(schema).length === 0 && graph.steps(schema).length === 0;
}

/** Returns every subschema that may describe one field or item of a value that `schemas` describe. */
export function schemasOfChild(
  schemas: readonly JsonSchema[],
  name: string | number,
  graph: MarkGraph,
): JsonSchema[] {
  const childSchemas: JsonSchema[] = [];
  for (const schema of schemas) {
    for (const step of graph.steps(schema)) {
      if (mayDescribe(schema, step, name)) childSchemas.push(step.schema);
    }
  }
  return graph.together(childSchemas);
}

/** Returns true if a step from `parent` may lead to the field or item `name`. Any pattern counts. */
function mayDescribe(
  parent: JsonSchema,
  { target, key }: Subschema,
  name: string | number,
): boolean {
  if (target === "member" || target === "item") return key === name;
  if (typeof name === "number") return target === "items" || target === "otherItems";
  if (target !== "otherMembers") return target === "pattern";
  const { properties } = parent;
  return !isObject(properties) || !Object.hasOwn(properties, name);
}
