/**
 * Finds a payload's _hidden_ fields: those that its schema neither declares nor passes on.
 *
 * A validator such as `z.object` strips unknown fields from its output, but a publish sends the
 * caller's data. The other columns of a database row would thus reach the broker unencrypted, while
 * no handler or test ever sees them.
 *
 * @module
 */

import { isObject, type JsonSchema } from "../features/schema/json_schema.ts";
import type { MarkGraph } from "../features/schema/marks.ts";
import type { FieldKeys } from "../runtime/api/marks.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import { marksOfValidator } from "./definition_marks.ts";
import { acceptsAnyValue, schemasOfChild } from "./shapes.ts";

/** Deeper data may contain a cycle, so the quick comparison gives up. */
const MAX_DEPTH = 64;

/** Returns false if the validator's output certainly has every field that `data` would send. */
export function mayHideFields(data: unknown, output: unknown, depth: number = 0): boolean {
  if (data === output || !isContainer(data)) return false;
  if (typeof data["toJSON"] === "function") return data["toJSON"] !== Date.prototype.toJSON;
  if (depth === MAX_DEPTH || !isContainer(output)) return true;
  if (Array.isArray(data)) {
    return data.some((item, index) => mayHideFields(item, output[index], depth + 1));
  }
  for (const name of Object.keys(data)) {
    const value = data[name];
    if (value === undefined) continue;
    if (!Object.hasOwn(output, name) || mayHideFields(value, output[name], depth + 1)) return true;
  }
  return false;
}

/** Lists the hidden fields of JSON data. It finds none if the schema cannot be exported. */
export function findHiddenFields(
  validator: StandardSchema,
  data: unknown,
  output: unknown,
): FieldKeys[] {
  const graph = mayHideFields(data, output) ? marksOfValidator(validator)?.graph : undefined;
  if (graph === undefined) return [];
  const hiddenFields: FieldKeys[] = [];
  const visit = (
    value: unknown,
    outputValue: unknown,
    schemas: readonly JsonSchema[],
    keys: FieldKeys,
  ): void => {
    if (!isContainer(value) || schemas.some((schema) => leavesContentsOpen(schema, graph))) return;
    for (const key of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      const isInOutput = isContainer(outputValue) && Object.hasOwn(outputValue, key);
      const outputChild = isInOutput ? outputValue[key] : undefined;
      if (isInOutput && !mayHideFields(value[key], outputChild)) continue;
      const childSchemas = schemasOfChild(schemas, key, graph);
      // An item has no name to declare, so only the fields inside it can be hidden.
      const isHidden = childSchemas.length === 0 && !isInOutput && typeof key === "string";
      if (isHidden) hiddenFields.push([...keys, key]);
      else if (isContainer(value[key])) {
        visit(value[key], outputChild, childSchemas, [...keys, key]);
      }
    }
  };
  visit(data, output, graph.together([graph.root]), []);
  return hiddenFields;
}

/** Returns true if a schema declares a value as a whole, as `z.unknown()` does. */
function leavesContentsOpen(schema: JsonSchema, graph: MarkGraph): boolean {
  if (schema["additionalProperties"] === true || acceptsAnyValue(schema, graph)) return true;
  const isContainerType = schema["type"] === "object" || schema["type"] === "array";
  return isContainerType && !isObject(schema["properties"]) && graph.steps(schema).length === 0;
}

/** Returns true if a payload has a value at `keys`. */
export function hasField(data: unknown, keys: FieldKeys): boolean {
  const value = keys.reduce((outer, key) => isContainer(outer) ? outer[key] : undefined, data);
  return value !== undefined;
}

function isContainer(value: unknown): value is Record<string | number, unknown> {
  return typeof value === "object" && value !== null;
}
