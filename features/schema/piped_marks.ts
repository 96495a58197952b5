/**
 * Copies encryption marks (`x-gdpr-sensitive`) from the output of a pipe or codec to its input.
 *
 * A pipe in zod or valibot has an input schema and an output schema. The input is what gets
 * published, so that is the side to export, but the author may have put the mark on the output.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { CARRIED_FROM, markFaults } from "./mark_faults.ts";
import { isPortable, MARK, MarkGraph, markOf } from "./marks.ts";
import type { Subschema } from "./subschemas.ts";

/** A library's `~standard.jsonSchema` object, as specified by Standard JSON Schema. */
export type Converter = Readonly<
  Record<
    "input" | "output",
    (options: { readonly target: string; readonly libraryOptions?: object }) => unknown
  >
>;

export const TARGET_DRAFT = "draft-07";

/** Appends the results of {@linkcode marksToCarry} to a schema's `allOf`. */
export function withMarks(schema: JsonSchema, marks: readonly JsonSchema[]): JsonSchema {
  if (marks.length === 0) return schema;
  return { ...schema, allOf: [schema["allOf"] ?? [], marks].flat() };
}

/**
 * Returns a minimal schema for each mark that `output` has and `input` does not.
 *
 * If the input declares the same field, the mark goes on that field. Otherwise the pipe converts
 * the value in an unknown way, so the whole input is marked. The same happens if the field is in a
 * recursive schema, or is nested by anything other than `properties` and `items`.
 *
 * @param exportInput Called only if `output` has a mark, valid or not.
 * @param isRoot True if the pipe is the whole payload. A mark on the root is rejected later, so the
 *   original field's path is recorded next to it for the error message.
 */
export function marksToCarry(
  exportInput: () => JsonSchema,
  output: JsonSchema,
  isRoot: boolean = true,
): JsonSchema[] {
  const outputGraph = new MarkGraph(output);
  const faults = markFaults(outputGraph).filter(({ kind }) =>
    kind === "misspelt" || kind === "misplaced"
  );
  if (!outputGraph.leadsToMark(output) && faults.length === 0) return [];
  const inputGraph = new MarkGraph(exportInput());
  const [inputPaths, markedInputPaths, recursiveInputPaths] = [
    new Set<string>(),
    new Set<string>(),
    new Set<string>(),
  ];
  inputGraph.walk((schema, path, steps) => {
    inputPaths.add(path);
    if (markOf(schema) !== null) markedInputPaths.add(path);
    if (endsAtRecursion(inputGraph, steps)) recursiveInputPaths.add(path);
    return !markedInputPaths.has(path);
  });
  // If the output has a misspelt or misplaced mark, mark the whole input.
  const carriedMarks: JsonSchema[] = faults.length > 0 ? [{ [MARK]: true }] : [];
  let hasRecursion = false;
  outputGraph.walk((schema, path, steps) => {
    if (markedInputPaths.has(path) || !outputGraph.leadsToMark(schema)) return false;
    const isRecursive = endsAtRecursion(outputGraph, steps);
    hasRecursion ||= isRecursive;
    if (isRecursive && recursiveInputPaths.has(path) && markOf(schema) === null) return false;
    if (markOf(schema) === null && !isRecursive) return true;
    const mark: JsonSchema = { [MARK]: schema[MARK] || true };
    // Keep the steps that enter a field or an item, and drop those such as `anyOf` or `$ref`.
    const dataSteps = steps.filter(({ target }) => target !== "self");
    const canMarkSameField = !isRecursive && inputPaths.has(path) && dataSteps.every(isPortable);
    // Rebuild the path around the mark: `a[]` becomes `{ properties: { a: { items: mark } } }`.
    carriedMarks.push(
      (canMarkSameField ? dataSteps : []).reduceRight(
        (inner, { key }) => key === undefined ? { items: inner } : { properties: { [key]: inner } },
        isRoot && !canMarkSameField ? { ...mark, [CARRIED_FROM]: path } : mark,
      ),
    );
    return false;
  });
  // A mark on one path would miss the deeper levels of a recursive schema, so mark the whole input.
  return hasRecursion && carriedMarks.length > 0 ? [{ [MARK]: true }] : carriedMarks;
}

/** Returns true if the schema that `steps` lead to refers back to itself or to an ancestor. */
function endsAtRecursion(graph: MarkGraph, steps: readonly Subschema[]): boolean {
  const route = [graph.root, ...steps.map(({ schema }) => schema)];
  return graph.steps(route.at(-1)!).some(({ schema }) => route.includes(schema));
}
