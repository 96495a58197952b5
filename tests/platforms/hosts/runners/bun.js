/** Runs the user's tests with `bun test`. */

import { jest, test } from "bun:test";
import { registerTests } from "../program/suite.ts";

registerTests({
  test,
  useFakeTimers: () => jest.useFakeTimers(),
  useRealTimers: () => jest.useRealTimers(),
  advanceTimers: (ms) => jest.advanceTimersByTime(ms),
});
