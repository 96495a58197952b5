/**
 * Batches the reads and writes of many recurring schedules into few calls to the companion's store.
 * Each schedule has a _record_, which is stored as a _timer_ (a delayed message). See `record.ts`.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { ROOT_CONTEXT, within } from "../../../internal/util/trace_context.ts";
import { CallBatcher } from "../store/call_line.ts";
import type { StoredTimer, TimerSwap } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** The timer that holds a record, as returned by the store's `find`. */
export type FoundTimer = Omit<StoredTimer, "dueAtMs">;

/** One client's batched calls. They run outside any trace, as a call may serve many schedules. */
export class ScheduleCalls {
  readonly #recordReads: CallBatcher<string, FoundTimer | undefined>;
  readonly #swaps: CallBatcher<TimerSwap, boolean>;
  readonly #counterReads: CallBatcher<string, number>;

  constructor(calls: StoreCalls, clock: Clock) {
    const nowMs = (): number => Math.floor(clock.now());
    const createBatcher = <Request, Answer>(
      sendBatch: (requests: Request[], evenIfFull: boolean) => Promise<readonly Answer[]>,
    ): CallBatcher<Request, Answer> =>
      new CallBatcher(calls, clock, {
        call: (requests, evenIfFull) => within(ROOT_CONTEXT, () => sendBatch(requests, evenIfFull)),
        isDistinct: true,
      });
    this.#recordReads = createBatcher((ids) =>
      calls.call("read schedules", (store, signal) => store.find(ids, signal))
    );
    this.#swaps = createBatcher((swaps, evenIfFull) =>
      calls.call("store a schedule", (store, signal) => store.swap(swaps, signal, evenIfFull))
    );
    this.#counterReads = createBatcher((keys) =>
      calls.call(
        "read schedules",
        (store, signal) => store.change(keys.map((key) => ({ key, by: 0 })), nowMs(), signal),
      )
    );
  }

  read(id: string): Promise<FoundTimer | undefined> {
    return this.#recordReads.submit(id, { id });
  }

  /** Compares and swaps, and returns true if the swap was applied. See `CompanionStore.swap`. */
  swap(swap: TimerSwap, evenIfFull?: boolean): Promise<boolean> {
    const bytes = swap.timers.reduce((sum, { data }) => sum + data.length, 0);
    return this.#swaps.submit(swap, {
      id: (swap.expected ?? swap.timers[0]!).id,
      bytes,
      evenIfFull,
    });
  }

  /** Reads a counter. The store has no plain read, so this adds 0 and returns the result. */
  counter(key: string): Promise<number> {
    return this.#counterReads.submit(key, { id: key });
  }
}
