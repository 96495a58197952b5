/**
 * Refuses the types that can hide a mark from JSON Schema. A converter does not know the field that it is
 * converting, so the export tags such a type, and the field is looked up afterwards.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { MARK, MarkGraph, markOf } from "./marks.ts";
import { mapSubschemas, pathBelow } from "./subschemas.ts";

/** The keyword of the tag. Its value is the library's name of the type. */
export const OPAQUE = "x-bq-opaque";

/**
 * Returns an export without its tags.
 *
 * @throws {Error} with the field and the cure, when a tagged type could leave personal data unencrypted.
 */
export function checkOpaqueTypes(exported: JsonSchema): JsonSchema {
  const graph = new MarkGraph(exported);
  const paths = new Map([[exported, ""]]);
  for (const [field, path] of paths) {
    const alternatives = graph.together([field]);
    if (alternatives.some((schema) => markOf(schema) !== null)) continue;
    const undecided = field[MARK] === false
      ? []
      : graph.together([field], ({ schema }) => schema[MARK] !== false);
    for (const schema of alternatives) {
      const type = schema[OPAQUE];
      const isHarmless = type === undefined || (type === "custom" && !undecided.includes(schema));
      if (!isHarmless) throw new Error(refusalOf(String(type), path));
      for (const step of graph.steps(schema)) {
        if (step.target === "self" || paths.has(step.schema)) continue;
        paths.set(step.schema, pathBelow(path, step));
      }
    }
  }
  return withoutTags(exported);
}

function withoutTags({ [OPAQUE]: _tag, ...schema }: JsonSchema): JsonSchema {
  return mapSubschemas(schema, (inner) => withoutTags(inner.schema));
}

function refusalOf(type: string, path: string): string {
  const subject = `'${path || "<root>"}' has the type '${type}'`;
  if (type === "custom") {
    const cure = path === ""
      ? `use an object, or write '${MARK}': false if it has no personal data`
      : `give it a mark '${MARK}' of its own, true or false`;
    return `${subject}, whose function can call a marked schema unseen; ${cure}`;
  }
  const cure = type === "map" || type === "set"
    ? `publish an array, and transform it into a ${type}`
    : type.startsWith("non_")
    ? "declare the field without v.required(), v.nonOptional(), v.nonNullable() or v.nonNullish()"
    : "use a type that JSON has";
  return `${subject}, which JSON Schema cannot express, so a mark inside it would be lost; ${cure}`;
}
