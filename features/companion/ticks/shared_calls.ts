/**
 * Joins the reads and writes of many schedules into few calls of the store.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { ROOT, within } from "../../../internal/util/trace_context.ts";
import { CallLine } from "../store/call_line.ts";
import type { StoredTimer, TimerSwap } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** A record as the store has it. */
export type Found = Omit<StoredTimer, "dueAtMs">;

/** The calls of one client for its schedules. */
export class SharedCalls {
  readonly #reads: CallLine<{ id: string; queue: string }, Found | undefined>;
  readonly #swaps: CallLine<TimerSwap, boolean>;
  readonly #counters: CallLine<string, number>;

  constructor(calls: StoreCalls, clock: Clock) {
    const nowMs = (): number => Math.floor(clock.now());
    const lineOf = <Request, Answer>(
      call: (requests: Request[], evenIfFull: boolean) => Promise<readonly Answer[]>,
    ): CallLine<Request, Answer> =>
      new CallLine(calls, clock, {
        call: (requests, evenIfFull) => within(ROOT, () => call(requests, evenIfFull)),
        isDistinct: true,
      });
    this.#reads = lineOf((wanted) =>
      calls.call(
        "read schedules",
        (store, signal) =>
          store.find?.(wanted.map(({ id }) => id), signal) ??
            Promise.all(wanted.map(async ({ id, queue }) => {
              const after = { dueAtMs: 0, id: id.slice(0, -1) };
              return (await store.list(queue, { max: 1, after }, signal)).find((one) =>
                one.id === id
              );
            })),
      )
    );
    this.#swaps = lineOf((swaps, evenIfFull) =>
      calls.call("store a schedule", (store, signal) => store.swap!(swaps, signal, evenIfFull))
    );
    this.#counters = lineOf((keys) =>
      calls.call(
        "read schedules",
        (store, signal) => store.change(keys.map((key) => ({ key, by: 0 })), nowMs(), signal),
      )
    );
  }

  /** Reads a record. Its id ends in a line feed, so in a store without `find` it is the first behind the bare id. */
  read(queue: string, id: string): Promise<Found | undefined> {
    return this.#reads.ask({ id, queue }, { id });
  }

  /** @param evenIfFull As for `swap` of the store. */
  swap(swap: TimerSwap, evenIfFull?: boolean): Promise<boolean> {
    const bytes = swap.timers.reduce((sum, { data }) => sum + data.length, 0);
    return this.#swaps.ask(swap, { id: (swap.expected ?? swap.timers[0]!).id, bytes, evenIfFull });
  }

  counter(key: string): Promise<number> {
    return this.#counters.ask(key, { id: key });
  }
}
