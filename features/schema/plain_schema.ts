/**
 * Simplifies the JSON Schema that a validation library exports, because the BabelQueue SDKs of
 * other languages follow only `properties` and `items`. It inlines references, and copies an
 * encryption mark (`x-gdpr-sensitive`) from a branch of `anyOf`, `oneOf` or `allOf` to its field.
 *
 * @module
 */

import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK, MarkGraph, markOf } from "./marks.ts";
import { mapSubschemas, subschemasOf } from "./subschemas.ts";

/**
 * Inlines references, and puts marks where other SDKs find them.
 *
 * A recursive reference cannot be inlined. If its target leads to no mark, it becomes `{}`, which
 * accepts any value. Otherwise it stays a reference, into the result's `definitions`.
 */
export function plainSchema(exported: JsonSchema): JsonSchema {
  const graph = new MarkGraph(exported);
  const recursiveNames = new Map<JsonSchema, string>();

  /** @param expanding The reference targets that are currently being inlined. */
  const simplify = (original: JsonSchema, expanding: readonly JsonSchema[]): JsonSchema => {
    const { definitions: _old, $defs: _new, ...withoutDefs } = original;
    const { $ref: reference, ...withoutRef } = withoutDefs;
    const targets = typeof reference === "string"
      ? graph.references.resolve(original, reference)
      : undefined;
    let simplified = mapSubschemas(
      targets ? withoutRef : withoutDefs,
      ({ schema }) => simplify(schema, expanding),
    );
    const { allOf, ...withoutAllOf } = simplified;
    if (Array.isArray(allOf) && allOf.length === 1 && isObject(allOf[0])) {
      simplified = merge(allOf[0], withoutAllOf);
    }
    if (targets === undefined) return withMarkOfAlternative(simplified);
    const inlined = targets.map((target) => {
      if (!expanding.includes(target)) return simplify(target, [...expanding, target]);
      if (!graph.leadsToMark(target)) return {};
      if (!recursiveNames.has(target)) {
        recursiveNames.set(target, `recursive${recursiveNames.size + 1}`);
      }
      return { $ref: `#/definitions/${recursiveNames.get(target)}` };
    });
    return withMarkOfAlternative(inlined.reduce((outer, inner) => merge(inner, outer), simplified));
  };

  const root = simplify(exported, []);
  const definitions: Record<string, JsonSchema> = {};
  for (const [target, name] of recursiveNames) definitions[name] = simplify(target, [target]);
  return recursiveNames.size === 0 ? root : { ...root, definitions };
}

/**
 * Merges two schemas that describe the same value. The keywords of `outer` win, but no mark of
 * `inner` is lost: if a subschema with a mark could be overwritten, both schemas are also kept
 * under `allOf`.
 */
function merge(inner: JsonSchema, outer: JsonSchema): Record<string, unknown> {
  const combined = { ...inner, ...outer };
  if (markOf(inner) !== null && markOf(outer) === null) return { ...combined, [MARK]: inner[MARK] };
  const parts = [inner, outer];
  const bothHaveSubschemas = parts.every((part) => "$ref" in part || subschemasOf(part).length > 0);
  return bothHaveSubschemas && parts.some(mayContainMark)
    ? { ...combined, allOf: parts }
    : combined;
}

/** A `$ref` counts, because any that survives inlining leads to a mark or to an unknown schema. */
function mayContainMark(schema: JsonSchema): boolean {
  return markOf(schema) !== null || "$ref" in schema ||
    subschemasOf(schema).some((inner) => mayContainMark(inner.schema));
}

function withMarkOfAlternative(schema: JsonSchema): JsonSchema {
  if (markOf(schema) !== null) return schema;
  const marked = ["anyOf", "oneOf", "allOf"].flatMap((keyword) => schema[keyword])
    .filter(isObject).find((alternative) => markOf(alternative) !== null);
  return marked === undefined ? schema : { ...schema, [MARK]: marked[MARK] };
}
