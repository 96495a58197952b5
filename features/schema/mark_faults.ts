/**
 * Finds problems with a schema's _marks_, the `x-gdpr-sensitive` keywords that select the fields to
 * encrypt. The `gdpr` plugin and the schema export use it for their errors and warnings.
 *
 * - A _fault_, such as a misspelt mark, could leave personal data unencrypted in this library.
 * - A _foreign mark_ works here, but the BabelQueue SDKs of other languages handle it differently.
 *
 * A _step_ is an edge of the `MarkGraph`: it leads from a schema to one of its subschemas.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { isPortable, MARK, type MarkGraph, markOf } from "./marks.ts";
import { extendPath, REFERENCE_KEYWORDS } from "./subschemas.ts";

/** A reason why personal data could stay unencrypted. */
export interface MarkFault {
  readonly kind: "root" | "misspelt" | "misplaced" | "unresolved";
  /** The location, the cause and the fix, for an error message. */
  readonly text: string;
}

/**
 * If a transform makes a marked field impossible to locate in the published data, its mark may be
 * moved to the root. This keyword then holds the field's path, for the error message.
 */
export const CARRIED_FROM = "x-bq-carried-from";

/** Keywords whose values are plain data, or schemas that apply only where they are referenced. */
const UNSEARCHED_KEYWORDS: readonly string[] = [
  ...["enum", "const", "default", "example", "examples"],
  ...["$defs", "definitions", "components"],
];

/**
 * Lists a schema's faults, any of which must prevent a publish. Skips everything inside a marked
 * field, because that field is encrypted as a whole. Contract: C266.
 */
export function markFaults(graph: MarkGraph): MarkFault[] {
  const faults: MarkFault[] = [];
  const rootSchemas = graph.together([graph.root]);
  if (rootSchemas.some((schema) => markOf(schema) !== null)) {
    const fieldPath = rootSchemas.map((schema) => schema[CARRIED_FROM]).find(Boolean);
    const text = fieldPath
      ? `the mark on '${fieldPath}' comes after a transform and cannot be traced to a ` +
        "published field, so it applies to the whole payload. Only individual fields can be " +
        "encrypted; move the mark before the transform, to a field of the published payload"
      : "the root is marked as sensitive, but only fields can be encrypted; " +
        "mark the individual fields of the published payload";
    faults.push({ kind: "root", text });
  }
  // Breadth-first search: the loop also visits the entries that it adds.
  const pathsBySchema = new Map([[graph.root, ""]]);
  for (const [schema, path] of pathsBySchema) {
    if (markOf(schema) !== null && !rootSchemas.includes(schema)) continue;
    faults.push(...faultsAt(graph, schema, `at '${path || "<root>"}'`));
    for (const step of graph.steps(schema)) {
      // The target `"nothing"` means that the subschema describes no value, as under `not`.
      if (step.target === "nothing" || pathsBySchema.has(step.schema)) continue;
      pathsBySchema.set(step.schema, extendPath(path, step));
    }
  }
  return faults;
}

function* faultsAt(graph: MarkGraph, schema: JsonSchema, location: string): Generator<MarkFault> {
  const mark = schema[MARK];
  if (mark !== undefined && mark !== false && markOf(schema) === null) {
    const text = `the mark '${MARK}' ${location} must be true, false or the name of a category`;
    yield { kind: "misspelt", text };
  }
  const ineffectiveKeywords = graph.steps(schema)
    .filter((step) => step.target === "nothing" && graph.leadsToMark(step.schema))
    .map(({ keyword }) => keyword);
  for (const [keyword, value] of Object.entries(schema)) {
    if (
      ineffectiveKeywords.includes(keyword) ||
      (!UNSEARCHED_KEYWORDS.includes(keyword) && containsStrayMark(graph, value))
    ) {
      const text =
        `the '${MARK}' mark ${location} is inside '${keyword}', where it has no effect; ` +
        "mark the field itself";
      yield { kind: "misplaced", text };
    }
    // Any explicit mark, even `false`, shows that the author has reviewed this schema.
    if (mark !== undefined) continue;
    if (resemblesMark(keyword, value)) {
      yield { kind: "misspelt", text: `'${keyword}' ${location} is not a mark; write '${MARK}'` };
    }
    const isReference = REFERENCE_KEYWORDS.includes(keyword) && typeof value === "string";
    if (isReference && graph.references.resolve(schema, value) === undefined) {
      const text =
        `the reference '${value}' ${location} cannot be resolved, so the fields to encrypt are ` +
        `unknown. Add the referenced definition to the schema. Alternatively, set '${MARK}' ` +
        "next to the reference: true (not allowed at the root) encrypts the whole value, and " +
        "false leaves it unencrypted";
      yield { kind: "unresolved", text };
    }
  }
}

/** Returns true if a keyword's value has a mark on an object that is not a schema of `graph`. */
function containsStrayMark(graph: MarkGraph, value: unknown): boolean {
  const nestedValues = new Set([value]);
  for (const nestedValue of nestedValues) {
    if (typeof nestedValue !== "object" || nestedValue === null || graph.has(nestedValue)) continue;
    if (markOf(nestedValue as JsonSchema) !== null) return true;
    for (const member of Object.values(nestedValue)) nestedValues.add(member);
  }
  return false;
}

/** Detects a misspelt mark: different case or punctuation, up to two edits, or a partial name. */
function resemblesMark(keyword: string, value: unknown): boolean {
  if (!value) return false;
  const letters = keyword.toLowerCase().replace(/[^a-z]/g, "");
  if (value === true && ["xgdpr", "gdpr", "xsensitive"].includes(letters)) return true;
  const bareName = letters.replace(/^x/, "");
  return bareName.startsWith("gdprsens") || isWithinEdits(2, bareName, "gdprsensitive");
}

/** Returns true if at most `maxEdits` insertions, deletions or substitutions turn `a` into `b`. */
function isWithinEdits(maxEdits: number, a: string, b: string): boolean {
  if (Math.abs(a.length - b.length) > maxEdits) return false;
  if (a === "" || b === "") return true;
  const [restA, restB] = [a.slice(1), b.slice(1)];
  if (a[0] === b[0]) return isWithinEdits(maxEdits, restA, restB);
  return isWithinEdits(maxEdits - 1, restA, restB) || isWithinEdits(maxEdits - 1, a, restB) ||
    isWithinEdits(maxEdits - 1, restA, b);
}

/** A mark that is reached only through a keyword that other SDKs do not follow, such as `$ref`. */
export interface UnfollowedMark {
  readonly kind: "unfollowed";
  readonly path: string;
  readonly keyword: string;
  /** True if `keyword` is on the root, so there is no outer field to mark instead. */
  readonly atRoot: boolean;
}

/** How to fix an {@linkcode UnfollowedMark} whose keyword is on the root. */
export const ROOT_MARK_ADVICE: string =
  "make the schema's root a single object (replace a union with optional fields), and put the " +
  "marks on that object's fields, before any transform";

/** A mark that other SDKs handle differently from this library. */
export type ForeignMark =
  | UnfollowedMark
  /**
   * - `clear`: other SDKs leave the field unencrypted. They locate fields by a path string such as
   *   `a.b[]`, which cannot express nested arrays or names that contain its syntax.
   * - `below`: the mark is inside another marked field. Other SDKs cannot decrypt nested marks.
   */
  | { readonly kind: "clear" | "below"; readonly path: string };

/**
 * Lists the marks that other SDKs handle differently. A subschema that is referenced from several
 * places is listed once. Contract: C257, C267, C268.
 */
export function foreignMarks(graph: MarkGraph): ForeignMark[] {
  const marks: ForeignMark[] = [];
  const portablePaths = new Set<string>();
  const unfollowed = new Map<JsonSchema, UnfollowedMark>();
  // First follow only the steps that other SDKs follow, and record where they have to stop.
  graph.walk((schema, path, steps) => {
    if (!graph.leadsToMark(schema)) return false;
    const lastStep = steps.at(-1);
    const isBelowMark = steps.slice(0, -1).some((step) => markOf(step.schema) !== null);
    if (lastStep !== undefined && !isPortable(lastStep)) {
      if (!isBelowMark && !unfollowed.has(schema)) {
        const atRoot = steps.length === 1;
        unfollowed.set(schema, { kind: "unfollowed", path, keyword: lastStep.keyword, atRoot });
      }
      return false;
    }
    if (lastStep === undefined || markOf(schema) === null) return true;
    portablePaths.add(path);
    // See the kind `clear`. A step without a name enters an array, so two in a row are nested.
    const isMissedByPath = steps.some(({ key }, index) =>
      typeof key === "string"
        ? key.includes(".") || key.endsWith("[]") || (key === "" && index === 0)
        : steps[index - 1]?.target === "items"
    );
    if (isBelowMark || isMissedByPath) marks.push({ path, kind: isBelowMark ? "below" : "clear" });
    return true;
  });
  // Then search below those stopping points for marks, skipping paths that other SDKs already see
  // as marked. The loop also visits the entries that it adds.
  for (const [schema, mark] of unfollowed) {
    const { path } = mark;
    if (portablePaths.has(path)) continue;
    if (markOf(schema) !== null) marks.push(mark);
    else {
      for (const step of graph.steps(schema)) {
        if (!unfollowed.has(step.schema)) {
          unfollowed.set(step.schema, { ...mark, path: extendPath(path, step) });
        }
      }
    }
  }
  return marks;
}
