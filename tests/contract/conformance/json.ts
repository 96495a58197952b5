/**
 * Helpers for reading conformance cases: accessors that assert a JSON type, RFC 6901 pointers, and
 * a comparison that distinguishes JSON types.
 *
 * @module
 */

import assert from "node:assert/strict";

/** A JSON object of the manifest. */
export type JsonRecord = { readonly [name: string]: unknown };

/** Checks whether a value is a JSON object. */
export function isRecord(value: unknown): value is JsonRecord {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns a member, and asserts that it is an object. */
export function record(owner: JsonRecord, name: string): JsonRecord {
  const value = member(owner, name);
  assert.ok(isRecord(value), `the case's '${name}' is not an object`);
  return value;
}

/** Returns a member, and asserts that it is a string. */
export function string(owner: JsonRecord, name: string): string {
  const value = member(owner, name);
  assert.ok(typeof value === "string", `the case's '${name}' is not a string`);
  return value;
}

/** Returns a member, and asserts that it is a number. */
export function number(owner: JsonRecord, name: string): number {
  const value = member(owner, name);
  assert.ok(typeof value === "number", `the case's '${name}' is not a number`);
  return value;
}

/** Returns a member, and asserts that it is an array. An absent or null member is read as `[]`. */
export function list(owner: JsonRecord, name: string): readonly unknown[] {
  const value = member(owner, name) ?? [];
  assert.ok(Array.isArray(value), `the case's '${name}' is not an array`);
  return value;
}

/** Returns an own member, or undefined. Inherited members such as `toString` count as absent. */
export function member(owner: JsonRecord, name: string): unknown {
  return Object.hasOwn(owner, name) ? owner[name] : undefined;
}

/** The target of an RFC 6901 pointer. */
export type Found = { readonly found: true; readonly value: unknown } | { readonly found: false };

/** Follows an RFC 6901 pointer. */
export function follow(document: unknown, pointer: string): Found {
  if (pointer === "") return { found: true, value: document };
  assert.ok(pointer.startsWith("/"), `'${pointer}' is not a JSON pointer`);
  let current: unknown = document;
  for (const part of pointer.slice(1).split("/")) {
    const name = part.replaceAll("~1", "/").replaceAll("~0", "~");
    if (typeof current !== "object" || current === null || !Object.hasOwn(current, name)) {
      return { found: false };
    }
    if (Array.isArray(current) && !/^(?:0|[1-9][0-9]*)$/.test(name)) return { found: false };
    current = (current as JsonRecord)[name];
  }
  return { found: true, value: current };
}

/**
 * Checks whether two parsed JSON values are equal: an object is never an array, `true` is not 1,
 * and -0 is 0.
 */
export function sameJson(left: unknown, right: unknown): boolean {
  if (Array.isArray(left) || Array.isArray(right)) {
    return Array.isArray(left) && Array.isArray(right) && left.length === right.length &&
      left.every((value, index) => sameJson(value, right[index]));
  }
  if (!isRecord(left) || !isRecord(right)) return left === right;
  const names = Object.keys(left);
  return names.length === Object.keys(right).length &&
    names.every((name) => Object.hasOwn(right, name) && sameJson(left[name], right[name]));
}

/** Asserts that two JSON values are equal. `what` names the value in the failure message. */
export function assertSameJson(actual: unknown, expected: unknown, what: string): void {
  assert.ok(
    sameJson(actual, expected),
    `${what} is ${JSON.stringify(actual)}, not ${JSON.stringify(expected)}`,
  );
}

/** Asserts that the document has each value of `expected`, which maps JSON pointers to values. */
export function assertPreserved(document: unknown, expected: unknown, what: string): void {
  assert.ok(isRecord(expected), "the expected pointers are not an object");
  for (const [pointer, value] of Object.entries(expected)) {
    const result = follow(document, pointer);
    assert.ok(result.found, `${what}: nothing at ${pointer}`);
    assertSameJson(result.value, value, `${what}: ${pointer}`);
  }
}

/** Asserts that the document has no value at any of the pointers. */
export function assertAbsent(document: unknown, pointers: readonly unknown[], what: string): void {
  for (const pointer of pointers) {
    assert.ok(typeof pointer === "string", "a pointer is not a string");
    assert.ok(!follow(document, pointer).found, `${what}: ${pointer} should be absent`);
  }
}
