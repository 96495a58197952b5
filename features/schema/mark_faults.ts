/**
 * Finds the marks that encrypt nothing here, and those that the other SDKs treat otherwise.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { isPortable, MARK, type MarkGraph, markOf } from "./marks.ts";
import { pathBelow, REFERENCES } from "./subschemas.ts";

/** A reason why personal data could stay in clear. */
export interface MarkFault {
  readonly kind: "root" | "misspelt" | "misplaced" | "unresolved";
  /** The place, the cause and the remedy. */
  readonly text: string;
}

/** The keyword beside a mark of the root that names the transformed field from which the mark comes. */
export const CARRIED_FROM = "x-bq-carried-from";

/** Keywords that hold data, or schemas that count only where they are referred to. */
const UNSEARCHED: readonly string[] = [
  ...["enum", "const", "default", "example", "examples"],
  ...["$defs", "definitions", "components"],
];

/** Lists the faults of a schema. Nothing below a marked member is one: it is encrypted as a whole. Contract: C266. */
export function markFaults(graph: MarkGraph): MarkFault[] {
  const faults: MarkFault[] = [];
  const top = graph.together([graph.root]);
  if (top.some((schema) => markOf(schema) !== null)) {
    const field = top.map((schema) => schema[CARRIED_FROM]).find(Boolean);
    const move = field ? `: move the mark of '${field}' before its transform` : "";
    const text =
      `the root is marked, and cannot be encrypted; mark the fields as they are published${move}`;
    faults.push({ kind: "root", text });
  }
  const paths = new Map([[graph.root, ""]]);
  for (const [schema, path] of paths) {
    if (markOf(schema) !== null && !top.includes(schema)) continue;
    faults.push(...faultsAt(graph, schema, `at '${path || "<root>"}'`));
    for (const step of graph.steps(schema)) {
      if (step.target === "nothing" || paths.has(step.schema)) continue;
      paths.set(step.schema, pathBelow(path, step));
    }
  }
  return faults;
}

function* faultsAt(graph: MarkGraph, schema: JsonSchema, at: string): Generator<MarkFault> {
  const mark = schema[MARK];
  if (mark !== undefined && mark !== false && markOf(schema) === null) {
    const text = `the mark '${MARK}' ${at} must be true, false or the name of a category`;
    yield { kind: "misspelt", text };
  }
  const useless = graph.steps(schema)
    .filter((step) => step.target === "nothing" && graph.leadsToMark(step.schema))
    .map(({ keyword }) => keyword);
  for (const [keyword, value] of Object.entries(schema)) {
    if (useless.includes(keyword) || (!UNSEARCHED.includes(keyword) && hidesMark(graph, value))) {
      const text = `a mark '${MARK}' ${at} is inside '${keyword}', where it encrypts nothing; ` +
        "mark the field itself";
      yield { kind: "misplaced", text };
    }
    // A mark that is `false` says that the author has looked at this place.
    if (mark !== undefined) continue;
    if (resemblesMark(keyword, value)) {
      yield { kind: "misspelt", text: `'${keyword}' ${at} is not a mark; write '${MARK}'` };
    }
    const refers = REFERENCES.includes(keyword) && typeof value === "string";
    if (refers && graph.references.resolve(schema, value) === undefined) {
      const text =
        `the reference '${value}' ${at} points to nothing in the schema, so its marks are ` +
        `unknown; add its target, or write '${MARK}' beside it, true or false`;
      yield { kind: "unresolved", text };
    }
  }
}

/** Returns true when a keyword's value has a mark outside of every schema that is in use. */
function hidesMark(graph: MarkGraph, value: unknown): boolean {
  const all = new Set([value]);
  for (const inner of all) {
    if (typeof inner !== "object" || inner === null || graph.has(inner)) continue;
    if (markOf(inner as JsonSchema) !== null) return true;
    for (const member of Object.values(inner)) all.add(member);
  }
  return false;
}

/** Other letter case or punctuation, up to two wrong letters, or a part of the name left out. */
function resemblesMark(keyword: string, value: unknown): boolean {
  if (!value) return false;
  const letters = keyword.toLowerCase().replace(/[^a-z]/g, "");
  if (value === true && ["xgdpr", "gdpr", "xsensitive"].includes(letters)) return true;
  const name = letters.replace(/^x/, "");
  return name.startsWith("gdprsens") || isWithin(2, name, "gdprsensitive");
}

/** Returns true when at most that many letters must be added, removed or changed. */
function isWithin(edits: number, a: string, b: string): boolean {
  if (Math.abs(a.length - b.length) > edits) return false;
  if (a === "" || b === "") return true;
  const [restA, restB] = [a.slice(1), b.slice(1)];
  if (a[0] === b[0]) return isWithin(edits, restA, restB);
  return isWithin(edits - 1, restA, restB) || isWithin(edits - 1, a, restB) ||
    isWithin(edits - 1, restA, b);
}

/** A mark behind a keyword that the other SDKs do not follow. */
export interface UnfollowedMark {
  readonly kind: "unfollowed";
  readonly path: string;
  readonly keyword: string;
  /** True when the root has the keyword, so that there is no outer field to mark. */
  readonly atRoot: boolean;
}

/** The cure for an {@linkcode UnfollowedMark} at the root. */
export const ROOT_MARK_ADVICE: string =
  "make the root one object whose fields are marked before any transform " +
  "(optional fields can replace a union)";

/** A mark that the other SDKs treat otherwise. */
export type ForeignMark =
  | UnfollowedMark
  /** They find members by a text path, which misses it; or they cannot decrypt below a marked member. */
  | { readonly kind: "clear" | "below"; readonly path: string };

/** Lists the marks that the other SDKs treat otherwise. A shared schema is listed once. Contract: C257, C267, C268. */
export function foreignMarks(graph: MarkGraph): ForeignMark[] {
  const found: ForeignMark[] = [];
  const portable = new Set<string>();
  const hidden = new Map<JsonSchema, UnfollowedMark>();
  graph.walk((schema, path, steps) => {
    if (!graph.leadsToMark(schema)) return false;
    const last = steps.at(-1);
    const below = steps.slice(0, -1).some((step) => markOf(step.schema) !== null);
    if (last !== undefined && !isPortable(last)) {
      if (!below && !hidden.has(schema)) {
        const atRoot = steps.length === 1;
        hidden.set(schema, { kind: "unfollowed", path, keyword: last.keyword, atRoot });
      }
      return false;
    }
    if (last === undefined || markOf(schema) === null) return true;
    portable.add(path);
    const missed = steps.some(({ key }, index) =>
      typeof key === "string"
        ? key.includes(".") || key.endsWith("[]") || (key === "" && index === 0)
        : steps[index - 1]?.target === "items"
    );
    if (below || missed) found.push({ path, kind: below ? "below" : "clear" });
    return true;
  });
  for (const [schema, mark] of hidden) {
    const { path } = mark;
    if (portable.has(path)) continue;
    if (markOf(schema) !== null) found.push(mark);
    else {
      for (const step of graph.steps(schema)) {
        if (!hidden.has(step.schema)) {
          hidden.set(step.schema, { ...mark, path: pathBelow(path, step) });
        }
      }
    }
  }
  return found;
}
