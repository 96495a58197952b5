/**
 * Joins the reads and writes of many schedules into few calls of the store.
 *
 * @module
 */

import { ROOT, within } from "../../../internal/util/trace_context.ts";
import type { StoredTimer, TimerSwap } from "../store.ts";
import type { StoreCalls } from "../store_calls.ts";

/** The most requests and bytes of one call. A larger request travels alone. */
const MAX_REQUESTS = 500;
const MAX_BYTES = 1_048_576;

/** A record as the store has it. */
export type Found = Omit<StoredTimer, "dueAtMs">;

interface Waiting<Request, Answer> extends PromiseWithResolvers<Answer> {
  readonly request: Request;
  readonly id: string;
  readonly bytes: number;
}

/** Makes one call at a time, so that no request times out behind the others. No id is twice in a call. */
class Line<Request, Answer> {
  readonly #call: (requests: Request[]) => Promise<readonly Answer[]>;
  readonly #waiting: Set<Waiting<Request, Answer>> = new Set();

  constructor(call: (requests: Request[]) => Promise<readonly Answer[]>) {
    this.#call = call;
  }

  ask(request: Request, id: string, bytes: number = 0): Promise<Answer> {
    const waiting = { ...Promise.withResolvers<Answer>(), request, id, bytes };
    if (this.#waiting.add(waiting).size === 1) void within(ROOT, () => this.#run());
    return waiting.promise;
  }

  async #run(): Promise<void> {
    // The other requests of this moment come first.
    await undefined;
    try {
      while (this.#waiting.size > 0) {
        const batch = this.#nextBatch();
        const answers = await this.#call(batch.map(({ request }) => request));
        for (const [at, one] of batch.entries()) {
          this.#waiting.delete(one);
          one.resolve(answers[at]!);
        }
      }
    } catch (error) {
      // Each further call would wait as long.
      for (const { reject } of this.#waiting) reject(error);
      this.#waiting.clear();
    }
  }

  #nextBatch(): Waiting<Request, Answer>[] {
    const batch = new Map<string, Waiting<Request, Answer>>();
    let bytes = 0;
    for (const one of this.#waiting) {
      bytes += one.bytes;
      if (batch.size === MAX_REQUESTS || (batch.size > 0 && bytes > MAX_BYTES)) break;
      if (!batch.has(one.id)) batch.set(one.id, one);
    }
    return [...batch.values()];
  }
}

/** The calls of one client for its schedules. */
export class SharedCalls {
  readonly #reads: Line<{ id: string; queue: string }, Found | undefined>;
  readonly #swaps: Line<TimerSwap, boolean>;
  readonly #counters: Line<string, number>;

  constructor(calls: StoreCalls, nowMs: () => number) {
    this.#reads = new Line((wanted) =>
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
    this.#swaps = new Line((swaps) =>
      calls.call("store a schedule", (store, signal) => store.swap!(swaps, signal))
    );
    this.#counters = new Line((keys) =>
      calls.call(
        "read schedules",
        (store, signal) => store.change(keys.map((key) => ({ key, by: 0 })), nowMs(), signal),
      )
    );
  }

  /** Reads a record. Its id ends in a line feed, so in a store without `find` it is the first behind the bare id. */
  read(queue: string, id: string): Promise<Found | undefined> {
    return this.#reads.ask({ id, queue }, id);
  }

  swap(swap: TimerSwap): Promise<boolean> {
    const bytes = swap.timers.reduce((sum, { data }) => sum + data.length, 0);
    return this.#swaps.ask(swap, (swap.expected ?? swap.timers[0]!).id, bytes);
  }

  counter(key: string): Promise<number> {
    return this.#counters.ask(key, key);
  }
}
