/**
 * A `Clock` that a test advances manually, so that delays and backoffs take no real time.
 *
 * @module
 */

import { type Clock, nextEventLoopTurn, systemClock } from "../../core/clock.ts";

/** A clock that moves only when a test advances it. */
export interface FakeClock extends Clock {
  /** The number of pending sleeps. */
  readonly pending: number;
  /**
   * Advances the time, and resolves the sleeps that become due, in order. As each sleep resolves,
   * the clock shows that sleep's due time. The work that it triggers runs before the next sleep
   * resolves.
   *
   * @param ms The time to advance, in milliseconds, 0 or more. With 0, only pending work runs.
   * @throws {RangeError} when `ms` is negative or not finite.
   */
  advance(ms: number): Promise<void>;
}

/** Maximum number of event-loop turns to wait for a chain of `sleep(0)` calls to finish. */
const MAX_YIELD_TURNS = 100;

interface Sleeper {
  readonly dueMs: number;
  /** Resolves the sleep, and removes it from the pending sleeps. */
  readonly end: () => void;
}

/**
 * Creates a clock for tests, so that they neither wait nor depend on the machine's speed.
 *
 * A sleep of 0 ms or less resolves without a call to `advance`.
 *
 * @param startMs The initial time, in Unix milliseconds. `@default {1760000000000}`
 * @returns The clock. Pass it as the `clock` option of a `BabelQueue`.
 *
 * @example Test a delayed message without waiting
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { fakeClock } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const clock = fakeClock();
 * const bq = new BabelQueue(memory(), { clock });
 * let handled = 0;
 * bq.handle("urn:babel:orders:remind", () => {
 *   handled += 1;
 * });
 * await bq.publish("urn:babel:orders:remind", {}, { delayMs: 3_600_000 });
 *
 * const working = bq.consume({ waitMs: 7_200_000, maxMessages: 1 });
 * await clock.advance(3_599_999);
 * assert.equal(handled, 0);
 * await clock.advance(1);
 * await working;
 * assert.equal(handled, 1);
 * await bq.close();
 * ```
 */
export function fakeClock(startMs: number = 1_760_000_000_000): FakeClock {
  let nowMs = startMs;
  /** Sorted by due time. Sleeps with the same due time are in the order in which they began. */
  const sleepers: Sleeper[] = [];
  /** The number of pending `sleep(0)` calls. Each takes one turn of the event loop. */
  let pendingYields = 0;

  /** Lets all pending work run, including work that yields to the event loop. */
  async function runPendingWork(): Promise<void> {
    await nextEventLoopTurn();
    for (let turns = 0; pendingYields > 0 && turns < MAX_YIELD_TURNS; turns++) {
      await nextEventLoopTurn();
    }
  }

  return {
    now: (): number => nowMs,
    elapsed: (): number => nowMs - startMs,
    get pending(): number {
      return sleepers.length;
    },
    sleep(ms: number, signal?: AbortSignal): Promise<void> {
      return new Promise((resolve) => {
        if (signal?.aborted) return resolve();
        // `Clock.sleep` must not resolve before the next event-loop turn, even for 0 ms or NaN.
        if (!(ms > 0)) {
          pendingYields++;
          return resolve(nextEventLoopTurn().finally(() => pendingYields--));
        }
        const wake = (): void => {
          sleepers.splice(sleepers.indexOf(sleeper), 1);
          signal?.removeEventListener("abort", wake);
          resolve();
        };
        const sleeper: Sleeper = { dueMs: nowMs + ms, end: wake };
        const firstLaterIndex = sleepers.findIndex((other) => other.dueMs > sleeper.dueMs);
        sleepers.splice(firstLaterIndex < 0 ? sleepers.length : firstLaterIndex, 0, sleeper);
        signal?.addEventListener("abort", wake, { once: true });
      });
    },
    async advance(ms: number): Promise<void> {
      if (!(ms >= 0 && ms < Infinity)) {
        throw new RangeError(
          `Cannot advance the clock by ${ms} ms: the duration must be a finite number, 0 or more`,
        );
      }
      const targetMs = nowMs + ms;
      // Let real 0 ms timers fire. This happens only here and at the end, because waiting for a
      // real timer after every sleep would be too slow.
      await systemClock.sleep(0);
      // A pending `sleep(0)` may outlast that timer. Its caller may then start a longer sleep,
      // which the loop below must see, so let the caller run first.
      if (pendingYields > 0) await runPendingWork();
      for (let next = sleepers[0]; next && next.dueMs <= targetMs; next = sleepers[0]) {
        nowMs = Math.max(nowMs, next.dueMs);
        next.end();
        await runPendingWork();
      }
      nowMs = Math.max(nowMs, targetMs);
      await systemClock.sleep(0);
      await runPendingWork();
    },
  };
}
