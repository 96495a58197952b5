/**
 * Finds the personal data in a payload, for encryption, decryption and masking.
 *
 * A _mark_ is the keyword `x-gdpr-sensitive` on a field of a JSON Schema. A _place_ (`places.ts`)
 * says whether one position in the payload is marked, and leads to the places below it.
 * `markedValues` walks a payload and its places together.
 *
 * @module
 */

import { MAX_NESTING } from "../core/contract.ts";
import { BabelQueueError } from "../core/errors.ts";
import { applyToJson } from "../core/json.ts";
import type { MarkFault } from "../features/schema/mark_faults.ts";
import { MarkGraph, markOf } from "../features/schema/marks.ts";
import { memberPath } from "../features/schema/subschemas.ts";
import type { PayloadPosition } from "./places.ts";

/** A JSON Schema that may mark fields with `x-gdpr-sensitive`. */
export type MarkedSchema = { readonly [keyword: string]: unknown };

/** A field that a schema marks as personal data. */
export interface SensitivePath {
  /**
   * Field names joined by `.`, with `[]` for the items of an array, `[1]` for one item of a tuple,
   * and `*` for the fields of a record. The path of the root is empty.
   */
  readonly path: string;
  /** The mark's value, such as `contact`. It is empty if the mark is `true`. */
  readonly category: string;
}

/** A reference to a payload's field or array item that is marked, or may contain a marked value. */
export interface MarkedValue {
  /** The object or array that contains the value. */
  readonly holder: Record<string | number, unknown>;
  /** The value's name or index in `holder`. */
  readonly key: string | number;
  /** The reference to `holder`, or `undefined` if `holder` is the payload itself. */
  readonly parent: MarkedValue | undefined;
  /** What the schema says about this position. */
  readonly place: PayloadPosition;
}

/**
 * Lists the fields that a schema marks, including fields inside other marked fields. A recursive
 * schema is listed down to its first repetition.
 *
 * @param schema The JSON Schema. For a definition `User`, get it with
 *   `await definitionProvider([User]).schemaFor(User.urn)`.
 * @returns The marked fields, sorted by path. Some can be missing if the schema has more than
 *   10,000 paths.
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
// Paths are sorted, and `$ref` and combinators are followed too. Contract: C256, C257.
export function sensitivePaths(schema: MarkedSchema): SensitivePath[] {
  const graph = new MarkGraph(schema);
  const categories = new Map<string, string>();
  graph.list((subschema, path) => {
    const category = markOf(subschema);
    if (category !== null && !categories.has(path)) categories.set(path, category);
    return graph.leadsToMark(subschema);
  });
  return [...categories.keys()].sort().map((path) => ({ path, category: categories.get(path)! }));
}

/**
 * Rejects a schema that has _faults_: marks that cannot be applied, and so would leave personal
 * data unencrypted.
 *
 * @param action Completes the sentence "Cannot …" in the error message.
 * @throws {BabelQueueError} `invalid_option`, which describes the first fault.
 */
export function refuseFaults([fault]: readonly MarkFault[], action: string): void {
  if (fault === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot ${action}: in its schema, ${fault.text}`);
}

/**
 * Returns a payload's marked values, in the payload's order. Walking schema and data together also
 * reaches nested arrays and names that contain dots. A field is skipped if it is absent, or if its
 * type differs from the schema's. Contract: C260, C267, C268.
 *
 * @param root The place of the whole payload, or `undefined` if the schema marks nothing.
 * @param includeNested Whether to also search inside marked objects and arrays.
 * @param onUnmarked Called for a field that could contain marked values, but had none.
 * @throws {BabelQueueError} `invalid_data` if the path to a mark nests too deeply, or exists only
 *   in the result of a `toJSON`.
 */
export function markedValues(
  root: PayloadPosition | undefined,
  data: unknown,
  includeNested = false,
  onUnmarked?: (member: MarkedValue) => void,
): MarkedValue[] {
  const matches: MarkedValue[] = [];
  // `outer` is the place of `value`, and `place` is the place of one of its fields or items.
  const descend = (
    outer: PayloadPosition,
    value: unknown,
    depth: number,
    parent?: MarkedValue,
  ): void => {
    if (typeof value !== "object" || value === null) return;
    if (depth === MAX_NESTING) throwTooDeep();
    const holder = value as MarkedValue["holder"];
    if (typeof holder["toJSON"] === "function") refuseHiddenFields(outer, holder, parent);
    for (const key of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      const place = typeof key === "number" ? outer.item(key) : outer.member(key);
      if (place === undefined || holder[key] === undefined) continue;
      const member = { holder, key, parent, place };
      const countBefore = matches.length;
      if (place.marked) matches.push(member);
      if (!place.marked || includeNested) descend(place, holder[key], depth + 1, member);
      if (matches.length === countBefore) onUnmarked?.(member);
    }
  };
  if (root !== undefined) descend(root, data, 0);
  return matches;
}

/**
 * Throws if only `toJSON` exposes a field that is marked or leads to a mark. An ORM model keeps
 * its fields elsewhere, so the walk would miss them, and `toJSON` would write them unencrypted.
 */
function refuseHiddenFields(
  outer: PayloadPosition,
  holder: object,
  parent: MarkedValue | undefined,
): void {
  const serialized = applyToJson(holder, String(parent?.key ?? ""), "");
  if (typeof serialized !== "object" || serialized === null) return;
  for (const [key, value] of Object.entries(serialized)) {
    const place = Array.isArray(serialized) ? outer.item(Number(key)) : outer.member(key);
    if (place === undefined || value === undefined) continue;
    if (Object.prototype.propertyIsEnumerable.call(holder, key)) continue;
    throw new BabelQueueError(
      "invalid_data",
      `Cannot read the personal data of a payload: the field '${
        pathOf({ holder: {}, key, parent, place })
      }' is only available through toJSON(); pass plain data`,
    );
  }
}

/**
 * Throws `invalid_data` if a value nests deeper than an envelope may. Call it before the engine's
 * own recursive code, such as `structuredClone`, can overflow the stack on that value.
 */
export function checkNesting(value: unknown, seen: Set<object> = new Set(), depth = 0): void {
  if (typeof value !== "object" || value === null || ArrayBuffer.isView(value) || seen.has(value)) {
    return;
  }
  if (depth === MAX_NESTING) throwTooDeep();
  seen.add(value);
  for (const child of Object.values(value)) checkNesting(child, seen, depth + 1);
}

function throwTooDeep(): never {
  throw new BabelQueueError(
    "invalid_data",
    `Cannot read the personal data of a payload: it nests deeper than ${MAX_NESTING} levels`,
  );
}

/** Returns the names and indexes that lead from the root to a value. */
export function keysOf(value: MarkedValue): (string | number)[] {
  const keys: (string | number)[] = [];
  for (let current: MarkedValue | undefined = value; current; current = current.parent) {
    keys.push(current.key);
  }
  return keys.reverse();
}

/** Returns a value's path, such as `addresses[0].line`. */
export function pathOf(value: MarkedValue): string {
  return formatKeys(keysOf(value));
}

export function formatKeys(keys: readonly (string | number)[]): string {
  return keys.reduce<string>(
    (path, key) => typeof key === "number" ? `${path}[${key}]` : memberPath(path, key),
    "",
  );
}

export function readField({ holder, key }: MarkedValue): unknown {
  return holder[key];
}

/** Overwrites the value in the payload. The key is an own property, so `__proto__` is safe too. */
export function writeField({ holder, key }: MarkedValue, newValue: unknown): void {
  holder[key] = newValue;
}
