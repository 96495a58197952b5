/**
 * Finds the long integers that a schema has _replaced_ with a fallback because they were a `bigint`,
 * as `z.number().catch(0)` does. Such a schema reports no issue, so it is probed with other values.
 *
 * @module
 */

import type { StandardResult } from "../api/message.ts";
import { indexIssues, type Location, valueAt } from "./locations.ts";

/** A long integer in a payload that may be modified. */
export interface PlacedInteger {
  readonly parent: Record<string, unknown>;
  readonly location: Location;
  /** The integer with the digits that were sent. */
  readonly exact: bigint;
}

type Validate = () => StandardResult<unknown> | Promise<StandardResult<unknown>>;

/**
 * Returns the integers for which the schema passes a number on, but gives the same output whatever
 * the `bigint`. A schema that converts a `bigint` on purpose gives another output for another one.
 *
 * @param output The schema's output for the payload as it is.
 * @param validate Runs the schema on the payload, which is modified only during that call.
 */
export async function findReplaced<T extends PlacedInteger>(
  integers: readonly T[],
  output: unknown,
  validate: Validate,
): Promise<readonly T[]> {
  let suspects = integers.filter((integer) => isSuspect(integer, output));
  if (suspects.length === 0) return suspects;
  let asNumbers = await probe(suspects, Number, validate);
  if (asNumbers?.issues) {
    // A suspect whose schema refuses numbers must not hide the others.
    const depthOfIssue = indexIssues(asNumbers.issues);
    suspects = suspects.filter((integer) => depthOfIssue(integer) < 0);
    asNumbers = await probe(suspects, Number, validate);
  }
  if (!asNumbers || asNumbers.issues) return [];
  const { value: numbersOutput } = asNumbers;
  suspects = suspects.filter(({ exact, location }) =>
    valueAt(numbersOutput, location) === Number(exact)
  );
  // Both the first and the last digits differ, since a conversion may keep only either.
  const asOthers = await probe(suspects, (exact) => exact * 2n + 123_456_789n, validate);
  if (!asOthers || asOthers.issues) return [];
  return suspects.filter(({ location }) =>
    isSame(valueAt(output, location), valueAt(asOthers.value, location))
  );
}

/** Returns true for a `bigint` whose place in the output holds what may be a number's fallback. */
function isSuspect({ parent, location, exact }: PlacedInteger, output: unknown): boolean {
  if (typeof parent[location.key] !== "bigint") return false;
  const value = valueAt(output, location);
  if (value === undefined) return !isStripped(location, output);
  return value === null || Array.isArray(value) ||
    (typeof value === "number" && value !== Number(exact));
}

/**
 * Returns true if the output has the object around a location, but without the next field. An empty
 * object inside the output does not count, because it may be a fallback, as in `.catch({})`.
 */
function isStripped({ key, outer }: Location, output: unknown): boolean {
  const container = valueAt(output, outer);
  if (container === undefined) return outer !== undefined && isStripped(outer, output);
  if (typeof container !== "object" || container === null || Array.isArray(container)) return false;
  return !(key in container) && (outer === undefined || hasMember(container));
}

function hasMember(object: object): boolean {
  for (const _ in object) return true;
  return false;
}

/** Runs the schema with other values for `integers`. Returns undefined if it has none, or throws. */
async function probe(
  integers: readonly PlacedInteger[],
  substitute: (exact: bigint) => number | bigint,
  validate: Validate,
): Promise<StandardResult<unknown> | undefined> {
  if (integers.length === 0) return undefined;
  for (const { parent, location, exact } of integers) parent[location.key] = substitute(exact);
  try {
    return await validate();
  } catch {
    // The schema has accepted what was sent, so a made-up value must not fail the message.
    return undefined;
  } finally {
    for (const { parent, location, exact } of integers) parent[location.key] = exact;
  }
}

function isSame(a: unknown, b: unknown): boolean {
  if (!Array.isArray(a) || !Array.isArray(b)) return Object.is(a, b);
  return a.length === b.length && a.every((item, index) => isSame(item, b[index]));
}
