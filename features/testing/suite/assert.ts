/**
 * Assertions for the transport suite, which must also run on platforms without `node:assert`.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";

export class SuiteError extends Error {
  override readonly name: string = "SuiteError";
}

/** Throws unless the condition holds. `expectation` completes the sentence "Expected that …". */
export function check(condition: unknown, expectation: string): asserts condition {
  if (!condition) throw new SuiteError(`Expected that ${expectation}`);
}

/** Throws unless the values are deeply equal. `subject` names the value in the error message. */
export function equal(actual: unknown, expected: unknown, subject: string): void {
  if (isDeepEqual(actual, expected)) return;
  throw new SuiteError(
    `Expected ${subject} to be ${formatValue(expected)}, but got ${formatValue(actual)}`,
  );
}

/** Returns the `Error` with which the promise rejects. Throws on any other outcome. */
export async function rejects(promise: Promise<unknown>, subject: string): Promise<Error> {
  let value: unknown;
  try {
    value = await promise;
  } catch (error) {
    check(error instanceof Error, `${subject} rejects with an Error`);
    return error;
  }
  throw new SuiteError(`Expected ${subject} to reject, but it resolved with ${formatValue(value)}`);
}

function isDeepEqual(left: unknown, right: unknown): boolean {
  if (Object.is(left, right)) return true;
  if (isBytes(left) && isBytes(right)) {
    return left.length === right.length && left.every((byte, index) => byte === right[index]);
  }
  if (typeof left !== "object" || typeof right !== "object" || !left || !right) return false;
  if (Array.isArray(left) !== Array.isArray(right)) return false;
  const leftKeys = Object.keys(left);
  return leftKeys.length === Object.keys(right).length &&
    leftKeys.every((key) =>
      Object.hasOwn(right, key) &&
      isDeepEqual((left as Record<string, unknown>)[key], (right as Record<string, unknown>)[key])
    );
}

/** Formats a value for an error message, and truncates it if it is long. */
function formatValue(value: unknown): string {
  if (isBytes(value)) {
    return `${value.length} bytes '${new TextDecoder().decode(value.subarray(0, 500))}'`;
  }
  try {
    return (JSON.stringify(value) ?? String(value)).slice(0, 2_000);
  } catch {
    return String(value);
  }
}
