/** Runs the user's tests with Vitest. */

import { test, vi } from "vitest";
import { registerTests } from "../program/suite.ts";

registerTests({
  test,
  useFakeTimers: () => vi.useFakeTimers(),
  useRealTimers: () => vi.useRealTimers(),
  advanceTimers: (ms) => vi.advanceTimersByTimeAsync(ms),
});
