/**
 * Tests `untilSilent()` (`transports/kit/silence.ts`), which detects that a connection has stopped
 * receiving bytes. It divides its limit into 20 sleeps, and checks for traffic after each.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type Clock, systemClock } from "../../../core/clock.ts";
import { untilSilent } from "../../../transports/kit/silence.ts";
import { test } from "../../fixtures/harness.ts";

/**
 * Runs `untilSilent()` with a limit of 40 s, so each sleep takes 2 s. `onSleep` runs at the start
 * of each sleep, and may return a longer duration for it.
 */
async function watchForSilence(
  onSleep: (nowMs: number, connection: { bytes: number; end(): void }) => unknown,
) {
  const ended = new AbortController();
  const connection = { bytes: 0, end: () => ended.abort() };
  let nowMs = 0;
  const sleep = (ms: number) => {
    nowMs += Number(onSleep(nowMs, connection) ?? ms);
    return Promise.resolve();
  };
  const clock: Clock = { ...systemClock, sleep, elapsed: () => nowMs };
  const isSilent = await untilSilent(clock, 40_000, () => connection.bytes, ended.signal);
  return { isSilent, nowMs };
}

test("a single byte restarts the wait for silence", async () => {
  const result = await watchForSilence((nowMs, connection) => {
    if (nowMs % 30_000 === 0 && nowMs <= 300_000) connection.bytes++;
  });
  // The last byte arrives at 300 s, and the check at 302 s sees it. The 40 s start there.
  assert.deepEqual(result, { isSilent: true, nowMs: 342_000 });
});

test("an event loop that is blocked for 10 minutes does not count as silence", async () => {
  const result = await watchForSilence((nowMs, connection) => {
    if (nowMs === 0) return 600_000;
    connection.bytes++;
    if (nowMs > 700_000) connection.end();
  });
  assert.equal(result.isSilent, false);
});
