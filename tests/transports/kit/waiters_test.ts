/**
 * Tests `Waiters` (`internal/util/waiters.ts`), the queue of receives that are waiting for
 * messages. `wait(ms, max)` waits up to `ms` for at most `max` messages.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Waiters } from "../../../internal/util/waiters.ts";
import { test } from "../../fixtures/harness.ts";

test("each wait has its own timeout, dispatch() serves the oldest first, and clear(error) rejects", async () => {
  const clock = fakeClock();
  const arrived: number[] = [];
  const waiters = new Waiters(clock, (max) => arrived.splice(0, max));
  const long = waiters.wait(100, 2);
  const short = waiters.wait(10);
  const endless = waiters.wait(Infinity, 5);

  // The short wait times out. The other two still want 2 + 5 messages.
  await clock.advance(10);
  assert.deepEqual({ short: await short, wanted: waiters.wanted }, { short: [], wanted: 7 });

  arrived.push(1, 2, 3);
  waiters.dispatch();
  assert.deepEqual({ long: await long, endless: await endless }, { long: [1, 2], endless: [3] });

  const failed = waiters.wait(100);
  waiters.clear(new Error("lost"));
  await assert.rejects(failed, /lost/);
});
