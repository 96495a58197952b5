/**
 * Names the _fields_ of a message's data. A field is a path without its array indexes, so the
 * e-mail addresses of all items of `to` share one field, wherever an edit moves an item.
 *
 * @module
 */

import { isContainer } from "@bq/core/operations";

/** A position in a message's data. */
export interface Position {
  /** The path to show to the user, such as `data.to.0.email`. */
  readonly path: string;
  /** The field, such as `data."to"[]."email"`. Names are quoted, because they may contain a dot. */
  readonly field: string;
  readonly isInArray: boolean;
}

/** The position of the whole data. */
export const ROOT: Position = { path: "data", field: "data", isInArray: false };

/** Returns the position of a member of `container`, which is at `parent`. */
export function positionIn(container: unknown, parent: Position, name: string): Position {
  const isArray = Array.isArray(container);
  return {
    path: `${parent.path}.${name}`,
    field: isArray ? `${parent.field}[]` : `${parent.field}.${JSON.stringify(name)}`,
    isInArray: isArray || parent.isInArray,
  };
}

/** Yields a value and everything inside it, each with its position. */
export function* walk(value: unknown, at: Position = ROOT): Generator<[unknown, Position]> {
  yield [value, at];
  if (!isContainer(value)) return;
  for (const [name, member] of Object.entries(value)) {
    yield* walk(member, positionIn(value, at, name));
  }
}

/** Returns the values inside arrays, other than containers, by their field. */
export function arrayValuesByField(data: unknown): Map<string, unknown[]> {
  const byField = new Map<string, unknown[]>();
  for (const [value, { field, isInArray }] of walk(data)) {
    if (!isInArray || isContainer(value)) continue;
    if (!byField.has(field)) byField.set(field, []);
    byField.get(field)!.push(value);
  }
  return byField;
}
