/**
 * Runs the user's tests with `deno test`. Deno's `FakeTime` is a JSR package, which the repository
 * does not use. So this file replaces the same timer functions and stops `Date.now`, as a `FakeTime`
 * does until it is advanced.
 */

import { registerTests } from "../program/suite.ts";

const realTimers = { setTimeout, clearTimeout, setInterval, clearInterval };
const realNow = Date.now;
const startMs = Date.now();

let lastTimerId = 0;
const fakeTimers = {
  setTimeout: () => ++lastTimerId,
  clearTimeout() {},
  setInterval: () => ++lastTimerId,
  clearInterval() {},
};

registerTests({
  test: Deno.test,
  useFakeTimers() {
    Object.assign(globalThis, fakeTimers);
    Date.now = () => startMs;
  },
  useRealTimers() {
    Object.assign(globalThis, realTimers);
    Date.now = realNow;
  },
});
