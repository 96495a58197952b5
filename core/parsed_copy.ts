/**
 * Predicts what a reader will parse from a payload's JSON, which is much cheaper than parsing it.
 *
 * @module
 */

import type { JsonObject } from "./envelope.ts";
import { isObject } from "./fold.ts";
import { PORTABLE_NESTING } from "./portable.ts";
import { orUndefined } from "./thrown.ts";
import { getToJsonMethod } from "./writable.ts";

/**
 * Returns a deep copy that equals the result of encoding the payload and reading it with
 * `parseExactly`. Returns undefined unless the payload consists of plain objects, arrays and
 * primitives that JSON carries unchanged.
 *
 * A getter may return another value each time, so encode the copy and not the original.
 */
export function copyAsParsed(payload: unknown): JsonObject | undefined {
  return orUndefined(() => isObject(payload) ? copyValue(payload, 0) as JsonObject : undefined);
}

function copyValue(value: unknown, depth: number): unknown {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return value;
  if (typeof value === "number") {
    // JSON writes -0 as 0. A larger number may be read as a `bigint`.
    return Math.abs(value) <= Number.MAX_SAFE_INTEGER ? value || 0 : undefined;
  }
  if (typeof value === "bigint") {
    if (getToJsonMethod(value) !== undefined) return undefined;
    return Number.isSafeInteger(Number(value)) ? Number(value) : value;
  }
  // The depth limit also stops the walk on a cycle.
  if (typeof value !== "object" || "toJSON" in value || depth >= PORTABLE_NESTING) return undefined;
  if (Array.isArray(value)) return copyItems(value, depth + 1);
  if (Object.getPrototypeOf(value) !== Object.prototype) return undefined;
  return copyMembers(value as Record<string, unknown>, depth + 1);
}

function copyItems(items: readonly unknown[], depth: number): unknown[] | undefined {
  const copy: unknown[] = [];
  for (let index = 0; index < items.length; index++) {
    const item = copyValue(items[index], depth);
    if (item === undefined) return undefined;
    copy.push(item);
  }
  return copy;
}

function copyMembers(members: Record<string, unknown>, depth: number): object | undefined {
  const copy: Record<string, unknown> = {};
  for (const name in members) {
    if (!Object.prototype.hasOwnProperty.call(members, name)) continue;
    const original = members[name];
    if (original === undefined) continue;
    const member = copyValue(original, depth);
    // Assigning to `__proto__` would not create a member.
    if (member === undefined || name === "__proto__") return undefined;
    copy[name] = member;
  }
  return copy;
}
