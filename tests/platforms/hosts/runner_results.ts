/**
 * Checks the result of a test runner that has run `program/suite.ts`.
 *
 * @module
 */

import assert from "node:assert/strict";

/** When a runner's fake timers are installed, relative to the import of the library. */
export type FakeTimers = "never" | "before" | "after";

/** The titles of the tests in `program/suite.ts` that every runner passes with real timers. */
export const WITH_REAL_TIMERS: readonly string[] = ["publish", "real time", "fakeClock"];
/** The titles for fake timers that leave `performance.now` alone. */
export const WITH_FAKE_TIMERS: readonly string[] = ["publish", "fakeClock"];
/** The titles for fake timers that also move `performance.now`. */
export const WITH_ADVANCED_TIMERS: readonly string[] = [...WITH_FAKE_TIMERS, "advanced timers"];

/** Describes the timers for a test's title. */
export function describeTimers(fakeTimers: FakeTimers): string {
  return fakeTimers === "never" ? "real timers" : `timers faked ${fakeTimers} the import`;
}

/** Asserts that a runner has exited with 0, after exactly these tests have run to their end. */
export function assertPassed(code: number | null, output: string, titles: readonly string[]): void {
  assert.equal(code, 0, output);
  assert.deepEqual(output.match(/(?<=^\s*passed: ).*/gm), titles);
}
