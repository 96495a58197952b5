/** Runs the user's tests with Jest, which defines `test` and `jest`. */

import { registerTests } from "../program/suite.ts";

registerTests({
  test,
  useFakeTimers: () => jest.useFakeTimers(),
  useRealTimers: () => jest.useRealTimers(),
  advanceTimers: (ms) => jest.advanceTimersByTimeAsync(ms),
});
