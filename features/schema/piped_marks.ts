/**
 * Carries the marks of pipes and codecs to their input. A library exports only the side of a pipe
 * that is published, and the author may have marked the other.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { CARRIED_FROM, markFaults } from "./mark_faults.ts";
import { isPortable, MARK, MarkGraph, markOf } from "./marks.ts";
import type { Subschema } from "./subschemas.ts";

/** The converter of Standard JSON Schema. */
export type Converter = Readonly<
  Record<
    "input" | "output",
    (options: { readonly target: string; readonly libraryOptions?: object }) => unknown
  >
>;

/** The version of JSON Schema that is exported. */
export const TARGET = "draft-07";

/** Adds the results of {@linkcode carried} to a schema. */
export function withMarks(schema: JsonSchema, marks: readonly JsonSchema[]): JsonSchema {
  if (marks.length === 0) return schema;
  return { ...schema, allOf: [schema["allOf"] ?? [], marks].flat() };
}

/**
 * Makes a schema for each mark of `output` that `input` lacks. Where the input has no such member, the value is
 * converted in an unknown way, and so it is marked as a whole.
 *
 * @param isRoot True for the sides of a whole payload. A mark on it is refused later, and so notes its field.
 */
export function carried(
  input: () => JsonSchema,
  output: JsonSchema,
  isRoot: boolean = true,
): JsonSchema[] {
  const graph = new MarkGraph(output);
  const faults = markFaults(graph).filter(({ kind }) =>
    kind === "misspelt" || kind === "misplaced"
  );
  if (!graph.leadsToMark(output) && faults.length === 0) return [];
  const ofInput = new MarkGraph(input());
  const [declared, marked, repeated] = [new Set<string>(), new Set<string>(), new Set<string>()];
  ofInput.walk((schema, path, steps) => {
    declared.add(path);
    if (markOf(schema) !== null) marked.add(path);
    if (repeatsAt(ofInput, steps)) repeated.add(path);
    return !marked.has(path);
  });
  const marks: JsonSchema[] = faults.length > 0 ? [{ [MARK]: true }] : [];
  let recursive = false;
  graph.walk((schema, path, steps) => {
    if (marked.has(path) || !graph.leadsToMark(schema)) return false;
    const repeats = repeatsAt(graph, steps);
    recursive ||= repeats;
    if (repeats && repeated.has(path) && markOf(schema) === null) return false;
    if (markOf(schema) === null && !repeats) return true;
    const mark: JsonSchema = { [MARK]: schema[MARK] || true };
    const down = steps.filter(({ target }) => target !== "self");
    const same = !repeats && declared.has(path) && down.every(isPortable);
    marks.push(
      (same ? down : []).reduceRight(
        (inner, { key }) => key === undefined ? { items: inner } : { properties: { [key]: inner } },
        isRoot && !same ? { ...mark, [CARRIED_FROM]: path } : mark,
      ),
    );
    return false;
  });
  // A mark for one path would miss the deeper levels of a recursion.
  return recursive && marks.length > 0 ? [{ [MARK]: true }] : marks;
}

/** Returns true when the schema at the end of some steps refers back to one on the way. */
function repeatsAt(graph: MarkGraph, steps: readonly Subschema[]): boolean {
  const entered = [graph.root, ...steps.map(({ schema }) => schema)];
  return graph.steps(entered.at(-1)!).some(({ schema }) => entered.includes(schema));
}
