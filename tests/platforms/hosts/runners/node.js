/** Runs the user's tests with `node:test`. */

import { mock, test } from "node:test";
import { registerTests } from "../program/suite.ts";

registerTests({
  test,
  useFakeTimers() {
    // `enable` throws if the timers are already fake.
    mock.timers.reset();
    mock.timers.enable();
  },
  useRealTimers: () => mock.timers.reset(),
});
