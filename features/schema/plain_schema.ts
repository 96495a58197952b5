/**
 * An exported JSON Schema in the form of the contract: references are replaced, and a mark on an alternative
 * moves to its member.
 *
 * @module
 */

import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK, MarkGraph, markOf } from "./marks.ts";
import { mapSubschemas, subschemasOf } from "./subschemas.ts";

/**
 * Replaces references by what they name, and moves marks to where they are found. A recursion without marks ends
 * in a schema that accepts any value; one with marks keeps a reference.
 *
 * @param exported What a library exported.
 * @returns The schema.
 */
export function plainSchema(exported: JsonSchema): JsonSchema {
  const graph = new MarkGraph(exported);
  const recursive = new Map<JsonSchema, string>();

  /** @param within What the references that led here name. */
  const plain = (given: JsonSchema, within: readonly JsonSchema[]): JsonSchema => {
    const { definitions: _old, $defs: _new, ...used } = given;
    const { $ref: reference, ...beside } = used;
    const targets = typeof reference === "string"
      ? graph.references.resolve(given, reference)
      : undefined;
    let own = mapSubschemas(targets ? beside : used, ({ schema }) => plain(schema, within));
    const { allOf, ...besideAll } = own;
    if (Array.isArray(allOf) && allOf.length === 1 && isObject(allOf[0])) {
      own = merged(allOf[0], besideAll);
    }
    if (targets === undefined) return withMarkOfAlternative(own);
    const inlined = targets.map((target) => {
      if (!within.includes(target)) return plain(target, [...within, target]);
      if (!graph.leadsToMark(target)) return {};
      if (!recursive.has(target)) recursive.set(target, `recursive${recursive.size + 1}`);
      return { $ref: `#/definitions/${recursive.get(target)}` };
    });
    return withMarkOfAlternative(inlined.reduce((outer, inner) => merged(inner, outer), own));
  };

  const root = plain(exported, []);
  const definitions: Record<string, JsonSchema> = {};
  for (const [target, name] of recursive) definitions[name] = plain(target, [target]);
  return recursive.size === 0 ? root : { ...root, definitions };
}

/** Two schemas of one value as one. The outer keywords win, and no mark of the inner schema is lost. */
function merged(inner: JsonSchema, outer: JsonSchema): Record<string, unknown> {
  const both = { ...inner, ...outer };
  if (markOf(inner) !== null && markOf(outer) === null) return { ...both, [MARK]: inner[MARK] };
  const parts = [inner, outer];
  const overlap = parts.every((part) => "$ref" in part || subschemasOf(part).length > 0);
  return overlap && parts.some(mayMark) ? { ...both, allOf: parts } : both;
}

/** A reference that is left leads to a mark, or to an unknown schema. */
function mayMark(schema: JsonSchema): boolean {
  return markOf(schema) !== null || "$ref" in schema ||
    subschemasOf(schema).some((inner) => mayMark(inner.schema));
}

function withMarkOfAlternative(schema: JsonSchema): JsonSchema {
  if (markOf(schema) !== null) return schema;
  const marked = ["anyOf", "oneOf", "allOf"].flatMap((keyword) => schema[keyword])
    .filter(isObject).find((alternative) => markOf(alternative) !== null);
  return marked === undefined ? schema : { ...schema, [MARK]: marked[MARK] };
}
