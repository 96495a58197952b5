/**
 * Finds the members of a payload that a schema marks as personal.
 *
 * @module
 */

import { MAX_NESTING } from "../core/contract.ts";
import { BabelQueueError } from "../core/errors.ts";
import { applyToJson } from "../core/json.ts";
import type { MarkFault } from "../features/schema/mark_faults.ts";
import { MarkGraph, markOf } from "../features/schema/marks.ts";
import { memberPath } from "../features/schema/subschemas.ts";
import type { Place } from "./places.ts";

/** The part of a JSON Schema that is searched for marks. */
export type MarkedSchema = { readonly [keyword: string]: unknown };

/** A marked place in a schema. */
export interface SensitivePath {
  /**
   * Fields joined by `.`, with `[]` for the items of a list, `[1]` for one of a tuple and `*` for
   * the fields of a record; empty for the root.
   */
  readonly path: string;
  /** The mark's text; empty for `true`. */
  readonly category: string;
}

/** A member of a payload, at or above a mark. */
export interface MarkedValue {
  /** The object or the list that holds it. */
  readonly holder: Record<string | number, unknown>;
  /** Its name or index there. */
  readonly key: string | number;
  /** The member that is its holder; undefined at the root. */
  readonly parent: MarkedValue | undefined;
  readonly place: Place;
}

/**
 * Lists the marked places of a schema, below marked ones too. A recursive schema is listed down to its first
 * repetition.
 *
 * @param schema The schema.
 * @returns The places, sorted by path.
 *
 * @example
 * ```ts
 * import { sensitivePaths } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const schema = {
 *   properties: {
 *     email: { type: "string", "x-gdpr-sensitive": "contact" },
 *     addresses: { items: { properties: { line: { "x-gdpr-sensitive": true } } } },
 *   },
 * };
 * assert.deepEqual(sensitivePaths(schema), [
 *   { path: "addresses[].line", category: "" },
 *   { path: "email", category: "contact" },
 * ]);
 * ```
 */
// Contract: C256, C257.
export function sensitivePaths(schema: MarkedSchema): SensitivePath[] {
  const graph = new MarkGraph(schema);
  const found = new Map<string, string>();
  graph.list((at, path) => {
    const category = markOf(at);
    if (category !== null && !found.has(path)) found.set(path, category);
    return graph.leadsToMark(at);
  });
  return [...found.keys()].sort().map((path) => ({ path, category: found.get(path)! }));
}

/**
 * Refuses a schema that would leave personal data in clear.
 *
 * @param faults The faults of the schema.
 * @param doing What cannot be done then.
 * @throws {BabelQueueError} `invalid_option`, with the first fault.
 */
export function refuseFaults([fault]: readonly MarkFault[], doing: string): void {
  if (fault === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot ${doing}: in its schema, ${fault.text}`);
}

/**
 * Finds the marked values of a payload. Schema and data are walked together, so that names with dots and
 * lists in lists are reached. A member that is absent, or of another shape than the schema says, is passed
 * over. Contract: C260, C267, C268.
 *
 * @param root The place of the payload.
 * @param data The payload.
 * @param inside True also finds the marked values inside a marked object or list.
 * @param onUnmarked Called for a field above a mark in which no marked value was found.
 * @returns The values, in the order of the data.
 * @throws {BabelQueueError} `invalid_data` when the way to a mark nests too deep, or leads through a `toJSON`.
 */
export function markedValues(
  root: Place | undefined,
  data: unknown,
  inside = false,
  onUnmarked?: (member: MarkedValue) => void,
): MarkedValue[] {
  const found: MarkedValue[] = [];
  const descend = (at: Place, value: unknown, depth: number, parent?: MarkedValue): void => {
    if (typeof value !== "object" || value === null) return;
    if (depth === MAX_NESTING) refuseNesting();
    const holder = value as MarkedValue["holder"];
    if (typeof holder["toJSON"] === "function") refuseHidden(at, holder, parent);
    for (const key of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      const place = typeof key === "number" ? at.item(key) : at.member(key);
      if (place === undefined || holder[key] === undefined) continue;
      const member = { holder, key, parent, place };
      const foundBefore = found.length;
      if (place.marked) found.push(member);
      if (!place.marked || inside) descend(place, holder[key], depth + 1, member);
      if (found.length === foundBefore) onUnmarked?.(member);
    }
  };
  if (root !== undefined) descend(root, data, 0);
  return found;
}

/** The model of an ORM keeps its members elsewhere, and its `toJSON` would write them in clear. */
function refuseHidden(at: Place, holder: object, parent: MarkedValue | undefined): void {
  const written = applyToJson(holder, String(parent?.key ?? ""), "");
  if (typeof written !== "object" || written === null) return;
  for (const [key, value] of Object.entries(written)) {
    const place = Array.isArray(written) ? at.item(Number(key)) : at.member(key);
    if (place === undefined || value === undefined) continue;
    if (Object.prototype.propertyIsEnumerable.call(holder, key)) continue;
    throw new BabelQueueError(
      "invalid_data",
      `Cannot read the personal data of a payload: only a toJSON() gives '${
        pathOf({ holder: {}, key, parent, place })
      }'; pass plain data`,
    );
  }
}

/**
 * Refuses a value that nests deeper than an envelope may, before the engine's own code runs out of stack on it.
 *
 * @throws {BabelQueueError} `invalid_data`.
 */
export function checkNesting(value: unknown, seen: Set<object> = new Set(), depth = 0): void {
  if (typeof value !== "object" || value === null || ArrayBuffer.isView(value) || seen.has(value)) {
    return;
  }
  if (depth === MAX_NESTING) refuseNesting();
  seen.add(value);
  for (const inner of Object.values(value)) checkNesting(inner, seen, depth + 1);
}

function refuseNesting(): never {
  throw new BabelQueueError(
    "invalid_data",
    `Cannot read the personal data of a payload: it nests deeper than ${MAX_NESTING} levels`,
  );
}

/** The names and indexes from the root to a value. */
export function keysOf(value: MarkedValue): (string | number)[] {
  const keys: (string | number)[] = [];
  for (let at: MarkedValue | undefined = value; at; at = at.parent) keys.push(at.key);
  return keys.reverse();
}

/** The path of a value, with indexes: `addresses[0].line`. */
export function pathOf(value: MarkedValue): string {
  return keysOf(value).reduce<string>(
    (path, key) => typeof key === "number" ? `${path}[${key}]` : memberPath(path, key),
    "",
  );
}

/** Reads a marked value. */
export function valueOf({ holder, key }: MarkedValue): unknown {
  return holder[key];
}

/** Replaces a marked value. It is an own member, so one called `__proto__` stays an ordinary one. */
export function replace({ holder, key }: MarkedValue, next: unknown): void {
  holder[key] = next;
}
