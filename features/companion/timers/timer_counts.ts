/**
 * Counts the timers and the line of a queue. A SQL store reads each timer that it counts, so those who poll share
 * their calls, and use a large count again.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { CallLine } from "../store/call_line.ts";
import type { Names } from "../store/names.ts";
import type { TimerCount } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { PARKED_AT_MS } from "./timer.ts";

/** A cheap count may stop at this number. */
export const MAX_CHEAP_COUNT = 10_000;
/** A count below this number is always fresh. */
const MAX_FRESH_COUNT = 100;

/** A larger one is used again for so long for each timer of all such counts, up to a limit, in milliseconds. */
const REUSE_MS = 10;
const MAX_REUSE_MS = 120_000;

/** The timers of a queue and of its topic or address, and the entries of its line. */
export interface QueueCount {
  readonly timers: number;
  readonly line: number;
  /** True when `timers` has stopped at {@linkcode MAX_CHEAP_COUNT}. */
  readonly isLowerBound: boolean;
  /** True when `timers` comes from an earlier count. */
  readonly isReused: boolean;
}

/** A large count, where it was made, and its time by `Clock.elapsed`. */
interface Kept extends TimerCount {
  readonly place: object;
  readonly atMs: number;
}

/** The counts of one client. Its calls reject as those of {@linkcode StoreCalls} do. */
export class TimerCounts {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #clock: Clock;
  /** The shared calls, by the number at which they stop. */
  readonly #shared: Map<number, CallLine<readonly string[], readonly TimerCount[]>> = new Map();
  /** By the name in the store. */
  readonly #kept: Map<string, Kept> = new Map();

  constructor(calls: StoreCalls, names: Names, clock: Clock) {
    this.#calls = calls;
    this.#names = names;
    this.#clock = clock;
  }

  /** Counts all timers of a queue, and of its topic or address. When all are parked, there is no next time. */
  async timersOf(queue: string): Promise<TimerCount> {
    const counts = await this.#count(this.#served(queue));
    const nextDueAtMs = earliestOf(counts);
    return { count: sumOf(counts), ...(nextDueAtMs !== undefined && { nextDueAtMs }) };
  }

  /** Returns only that time. It is always fresh. */
  async nextDueAtMs(queue: string): Promise<number | undefined> {
    return earliestOf(await this.#countShared(this.#served(queue), 1));
  }

  /** Counts the timers and the line. The entries of a line are ready messages, so even their cheap count is exact. */
  async of(queue: string, isCheap: boolean = false): Promise<QueueCount> {
    const { place } = this.#calls;
    const [served, lineName] = [this.#served(queue), this.#names.lineOf(queue)];
    const names = [lineName, ...served];
    const [line, ...heads] = isCheap
      ? await this.#countShared(names, place ? MAX_FRESH_COUNT : MAX_CHEAP_COUNT)
      : await this.#count(names);
    let isReused = false;
    const counts = await Promise.all(heads.map(async (head, at) => {
      const name = served[at]!;
      if (place === undefined || !head.isLowerBound) {
        this.#kept.delete(name);
        return head;
      }
      const kept = this.#kept.get(name);
      if (kept?.place === place && this.#isRecent(kept)) {
        isReused = true;
        return kept;
      }
      const [whole] = await this.#count([name], MAX_CHEAP_COUNT);
      this.#kept.set(name, { ...whole!, place, atMs: this.#clock.elapsed() });
      return whole!;
    }));
    return {
      timers: sumOf(counts),
      line: sumOf(line!.isLowerBound ? await this.#count([lineName]) : [line!]),
      isLowerBound: counts.some(({ isLowerBound }) => isLowerBound),
      isReused,
    };
  }

  /** Makes the next counts fresh, after this client has changed timers for an operator. */
  forget(): void {
    this.#kept.clear();
  }

  #isRecent({ atMs }: Kept): boolean {
    const reuseMs = Math.min(MAX_REUSE_MS, REUSE_MS * sumOf([...this.#kept.values()]));
    return this.#clock.elapsed() - atMs < reuseMs;
  }

  #served(queue: string): string[] {
    return this.#names.servedBy(queue).map((one) => this.#names.of(one));
  }

  #countShared(names: readonly string[], max: number): Promise<readonly TimerCount[]> {
    if (this.#calls.place === undefined) return this.#count(names, max);
    const shared = this.#shared.get(max) ?? new CallLine(this.#calls, this.#clock, {
      call: async (requests: (readonly string[])[]): Promise<(readonly TimerCount[])[]> => {
        const counts = [...await this.#count(requests.flat(), max)];
        return requests.map(({ length }) => counts.splice(0, length));
      },
    });
    this.#shared.set(max, shared);
    return shared.ask(names, { id: "" });
  }

  #count(names: readonly string[], max?: number): Promise<readonly TimerCount[]> {
    return this.#calls.call("count timers", async (store, signal) => {
      if (store.countEach) return await store.countEach(names, signal, max);
      const count = (name: string): Promise<TimerCount> => store.count(name, signal, max);
      // A store that is down is asked only once.
      return [await count(names[0]!), ...await Promise.all(names.slice(1).map(count))];
    });
  }
}

function sumOf(counts: readonly TimerCount[]): number {
  return counts.reduce((sum, { count }) => sum + count, 0);
}

function earliestOf(counts: readonly TimerCount[]): number | undefined {
  const atMs = Math.min(...counts.map(({ nextDueAtMs = Infinity }) => nextDueAtMs));
  return atMs < PARKED_AT_MS ? atMs : undefined;
}
