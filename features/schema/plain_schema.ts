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

/** Six zod models that all refer to each other stay below this count, and seven exceed it. */
const MAX_SUBSCHEMAS = 250_000;

/** Ends the inlining of a schema that has reached `MAX_SUBSCHEMAS`. */
class TooLargeError extends Error {}

/**
 * Inlines references, and puts marks where other SDKs find them.
 *
 * A recursive reference cannot be inlined. If its target leads to no mark, it becomes `{}`, which
 * accepts any value. Otherwise it stays a reference, into the result's `definitions`.
 *
 * @returns `undefined` if the result would be too large. A reference is inlined once for every
 *   route to it, so models that refer to each other could take minutes.
 */
export function simplifySchema(exported: JsonSchema): JsonSchema | undefined {
  try {
    return inlineReferences(exported);
  } catch (error) {
    if (error instanceof TooLargeError) return undefined;
    throw error;
  }
}

function inlineReferences(exported: JsonSchema): JsonSchema {
  const graph = new MarkGraph(exported);
  const recursiveNames = new Map<JsonSchema, string>();
  let subschemaCount = 0;

  /** @param openTargets The reference targets being inlined. A repeat means recursion. */
  const simplify = (original: JsonSchema, openTargets: readonly JsonSchema[]): JsonSchema => {
    if (++subschemaCount === MAX_SUBSCHEMAS) throw new TooLargeError();
    const { definitions: _definitions, $defs: _defs, ...withoutDefs } = original;
    const { $ref: reference, ...withoutRef } = withoutDefs;
    const targets = typeof reference === "string"
      ? graph.references.resolve(original, reference)
      : undefined;
    let simplified = mapSubschemas(
      targets ? withoutRef : withoutDefs,
      ({ schema }) => simplify(schema, openTargets),
    );
    const { allOf, ...withoutAllOf } = simplified;
    // An `allOf` with one entry is only a wrapper, so merge the entry into its parent.
    if (Array.isArray(allOf) && allOf.length === 1 && isObject(allOf[0])) {
      simplified = merge(allOf[0], withoutAllOf);
    }
    if (targets === undefined) return hoistBranchMark(simplified);
    const expansions = targets.map((target) => {
      if (!openTargets.includes(target)) return simplify(target, [...openTargets, target]);
      if (!graph.leadsToMark(target)) return {};
      if (!recursiveNames.has(target)) {
        recursiveNames.set(target, `recursive${recursiveNames.size + 1}`);
      }
      return { $ref: `#/definitions/${recursiveNames.get(target)}` };
    });
    return hoistBranchMark(expansions.reduce((outer, inner) => merge(inner, outer), simplified));
  };

  const root = simplify(exported, []);
  const definitions: Record<string, JsonSchema> = {};
  // The loop also visits the recursive targets that `simplify` finds meanwhile.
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

/** Copies the mark of an `anyOf`, `oneOf` or `allOf` branch to a schema that has none. */
function hoistBranchMark(schema: JsonSchema): JsonSchema {
  if (markOf(schema) !== null) return schema;
  const markedBranch = ["anyOf", "oneOf", "allOf"].flatMap((keyword) => schema[keyword])
    .filter(isObject).find((branch) => markOf(branch) !== null);
  return markedBranch === undefined ? schema : { ...schema, [MARK]: markedBranch[MARK] };
}
