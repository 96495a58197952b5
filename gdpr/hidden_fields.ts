/**
 * Finds a payload's _hidden_ fields: those that its schema neither declares nor passes on.
 *
 * A validator such as `z.object` strips unknown fields from its output, but a publish sends the
 * caller's data. The other columns of a database row would thus reach the broker unencrypted, while
 * no handler or test ever sees them.
 *
 * A validator may also rename a field, as from `order_id` to `orderId`. That is harmless unless a
 * mark is on the new name, which the message does not have.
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

/** For each listed field that is only renamed, its keys in the validator's output. */
const renamedKeys: WeakMap<FieldKeys, FieldKeys> = new WeakMap();

/** Returns the keys that a result of `findHiddenFields` has in the output, if it is only renamed. */
export function renamedKeysOf(field: FieldKeys): FieldKeys | undefined {
  return renamedKeys.get(field);
}

/**
 * Lists the hidden fields of JSON data. It finds none if the schema cannot be exported. It also
 * lists the renamed fields, because a plugin's own schema may mark their new names.
 */
export function findHiddenFields(
  validator: StandardSchema,
  data: unknown,
  output: unknown,
): FieldKeys[] {
  const marks = mayHideFields(data, output) ? marksOfValidator(validator) : undefined;
  if (marks === undefined) return [];
  const { graph } = marks;
  const hiddenFields: FieldKeys[] = [];
  const visit = (
    value: unknown,
    outputValue: unknown,
    schemas: readonly JsonSchema[],
    keys: FieldKeys,
    outputKeys: FieldKeys,
  ): void => {
    if (!isContainer(value) || schemas.some((schema) => leavesContentsOpen(schema, graph))) return;
    let newNames: Map<string, string> | undefined;
    for (const key of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      const isInOutput = isContainer(outputValue) && Object.hasOwn(outputValue, key);
      if (isInOutput && !mayHideFields(value[key], outputValue[key])) continue;
      let childSchemas = schemasOfChild(schemas, key, graph);
      let outputKey = key;
      // An item has no name to declare, so only the fields inside it can be hidden.
      if (childSchemas.length === 0 && !isInOutput && typeof key === "string") {
        const field = [...keys, key];
        hiddenFields.push(field);
        if (marks.root !== undefined) continue;
        const newName = (newNames ??= newNamesIn(outputValue, value)).get(looseName(key));
        if (newName === undefined) continue;
        renamedKeys.set(field, [...outputKeys, newName]);
        outputKey = newName;
        childSchemas = schemasOfChild(schemas, newName, graph);
      }
      if (!isContainer(value[key])) continue;
      const hasChild = isContainer(outputValue) && Object.hasOwn(outputValue, outputKey);
      const outputChild = hasChild ? outputValue[outputKey] : undefined;
      visit(value[key], outputChild, childSchemas, [...keys, key], [...outputKeys, outputKey]);
    }
  };
  visit(data, output, graph.together([graph.root]), [], []);
  return hiddenFields;
}

/** Returns the names that `output` has and `input` does not, by their loose form. */
function newNamesIn(output: unknown, input: object): Map<string, string> {
  const names = isContainer(output) ? Object.keys(output) : [];
  return new Map(
    names.filter((name) => !Object.hasOwn(input, name)).map((name) => [looseName(name), name]),
  );
}

function looseName(name: string): string {
  return name.replace(/[_-]/g, "").toLowerCase();
}

/** Returns true if a schema declares a value as a whole, as `z.unknown()` does. */
function leavesContentsOpen(schema: JsonSchema, graph: MarkGraph): boolean {
  if (schema["additionalProperties"] === true || acceptsAnyValue(schema, graph)) return true;
  const isContainerType = schema["type"] === "object" || schema["type"] === "array";
  return isContainerType && !isObject(schema["properties"]) && graph.steps(schema).length === 0;
}

export function hasField(data: unknown, keys: FieldKeys): boolean {
  const value = keys.reduce((outer, key) => isContainer(outer) ? outer[key] : undefined, data);
  return value !== undefined;
}

function isContainer(value: unknown): value is Record<string | number, unknown> {
  return typeof value === "object" && value !== null;
}
