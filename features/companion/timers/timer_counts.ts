/**
 * Counts a queue's messages in the companion's store: its _timers_ (delayed messages) and its
 * _line_ (the backlog of a fair queue).
 *
 * A SQL store reads every row that it counts, so callers that poll ask for a _cheap_ count:
 *
 * 1. Concurrent callers share one call, which stops counting at `MAX_FRESH_COUNT`.
 * 2. A queue with more timers is recounted up to `MAX_CHEAP_COUNT`, and that result is cached.
 *
 * Both steps require a known server (`StoreCalls.place`). Otherwise each caller counts for itself.
 *
 * A count is cached for one second per hundred timers, up to two minutes. Nothing is cached with a
 * wrapped client or pool, because its server is unknown.
 *
 * With hundreds of instances, even cheap counts load the store. One process should then count, and
 * the others use `monitor(bq, { queues: [] })`.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { CallBatcher } from "../store/call_line.ts";
import type { Names } from "../store/names.ts";
import type { TimerCount } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { PARKED_AT_MS } from "./timer.ts";

/** A cheap count may stop at this number. */
export const MAX_CHEAP_COUNT = 10_000;
/** A count below this number is always fresh. */
const MAX_FRESH_COUNT = 100;

/** A cached count lives this long for each timer in all cached counts, up to `MAX_CACHE_MS`. */
const CACHE_MS_PER_TIMER = 10;
const MAX_CACHE_MS = 120_000;

/** The number of timers of a queue and its topic or address, and of entries in its line. */
export interface QueueCount {
  readonly timers: number;
  readonly line: number;
  /** True if counting `timers` stopped at {@linkcode MAX_CHEAP_COUNT}. */
  readonly isLowerBound: boolean;
  /** True if `timers` includes a cached count. */
  readonly isReused: boolean;
}

/** A large count, with the server that it came from and its time by `Clock.elapsed`. */
interface CachedCount extends TimerCount {
  readonly place: object;
  readonly atMs: number;
}

/** Counts for one client. Its methods reject with the errors of {@linkcode StoreCalls}. */
export class TimerCounts {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #clock: Clock;
  /** One batcher for each `max` at which counting stops. */
  readonly #batchers: Map<number, CallBatcher<readonly string[], readonly TimerCount[]>> =
    new Map();
  /** Keyed by the queue's name in the store. */
  readonly #cache: Map<string, CachedCount> = new Map();

  constructor(calls: StoreCalls, names: Names, clock: Clock) {
    this.#calls = calls;
    this.#names = names;
    this.#clock = clock;
  }

  /** Counts all timers of a queue and its topic or address. `nextDueAtMs` ignores parked timers. */
  async timersOf(queue: string): Promise<TimerCount> {
    const counts = await this.#count(this.#timerQueueNames(queue));
    const nextDueAtMs = earliestDueAtMs(counts);
    return { count: totalCount(counts), ...(nextDueAtMs !== undefined && { nextDueAtMs }) };
  }

  /** Returns the earliest due time of the timers that `timersOf` counts. It is never cached. */
  async nextDueAtMs(queue: string): Promise<number | undefined> {
    return earliestDueAtMs(await this.#countBatched(this.#timerQueueNames(queue), 1));
  }

  /** Counts all of a queue's timers, and its line. */
  exactCountOf(queue: string): Promise<QueueCount> {
    return this.#countTimersAndLine(queue, (names) => this.#count(names));
  }

  /** Counts a queue's timers cheaply. The line holds ready messages, so it is counted exactly. */
  cheapCountOf(queue: string): Promise<QueueCount> {
    const max = this.#calls.place ? MAX_FRESH_COUNT : MAX_CHEAP_COUNT;
    return this.#countTimersAndLine(queue, (names) => this.#countBatched(names, max));
  }

  /** Counts only a queue's line. The count may stop at `max`. */
  async lineOf(queue: string, max: number): Promise<number> {
    return totalCount(await this.#countBatched([this.#names.lineOf(queue)], max));
  }

  /** Clears the cache. Called after this client has changed timers for an operator. */
  forget(): void {
    this.#cache.clear();
  }

  async #countTimersAndLine(
    queue: string,
    countInitially: (names: readonly string[]) => Promise<readonly TimerCount[]>,
  ): Promise<QueueCount> {
    const { place } = this.#calls;
    const timerQueueNames = this.#timerQueueNames(queue);
    const lineName = this.#names.lineOf(queue);
    const [lineCount, ...initialCounts] = await countInitially([lineName, ...timerQueueNames]);
    const counts = await Promise.all(
      initialCounts.map((count, index) => this.#refine(timerQueueNames[index]!, count, place)),
    );
    return {
      timers: totalCount(counts),
      line: totalCount(lineCount!.isLowerBound ? await this.#count([lineName]) : [lineCount!]),
      isLowerBound: counts.some(({ isLowerBound }) => isLowerBound),
      isReused: counts.some(({ isReused }) => isReused),
    };
  }

  /** Replaces a count that stopped early with a cached count, or else with a larger recount. */
  async #refine(
    name: string,
    initialCount: TimerCount,
    place: object | undefined,
  ): Promise<TimerCount & { readonly isReused?: true }> {
    if (place === undefined || !initialCount.isLowerBound) {
      this.#cache.delete(name);
      return initialCount;
    }
    const cached = this.#cache.get(name);
    if (cached?.place === place && this.#isUnexpired(cached)) return { ...cached, isReused: true };
    const [recount] = await this.#count([name], MAX_CHEAP_COUNT);
    this.#cache.set(name, { ...recount!, place, atMs: this.#clock.elapsed() });
    return recount!;
  }

  #isUnexpired({ atMs }: CachedCount): boolean {
    const lifetimeMs = Math.min(
      MAX_CACHE_MS,
      CACHE_MS_PER_TIMER * totalCount([...this.#cache.values()]),
    );
    return this.#clock.elapsed() - atMs < lifetimeMs;
  }

  #timerQueueNames(queue: string): string[] {
    return this.#names.servedBy(queue).map((target) => this.#names.of(target));
  }

  #countBatched(names: readonly string[], max: number): Promise<readonly TimerCount[]> {
    if (this.#calls.place === undefined) return this.#count(names, max);
    const batcher = this.#batchers.get(max) ?? new CallBatcher(this.#calls, this.#clock, {
      call: async (requests: (readonly string[])[]): Promise<(readonly TimerCount[])[]> => {
        const counts = [...await this.#count(requests.flat(), max)];
        return requests.map(({ length }) => counts.splice(0, length));
      },
    });
    this.#batchers.set(max, batcher);
    return batcher.submit(names, { id: "" });
  }

  #count(names: readonly string[], max?: number): Promise<readonly TimerCount[]> {
    return this.#calls.call("count timers", async (store, signal) => {
      if (store.countEach) return await store.countEach(names, signal, max);
      const countQueue = (name: string): Promise<TimerCount> => store.count(name, signal, max);
      // Count one queue before the others, so that a store that is down gets only one request.
      return [await countQueue(names[0]!), ...await Promise.all(names.slice(1).map(countQueue))];
    });
  }
}

function totalCount(counts: readonly TimerCount[]): number {
  return counts.reduce((sum, { count }) => sum + count, 0);
}

function earliestDueAtMs(counts: readonly TimerCount[]): number | undefined {
  const atMs = Math.min(...counts.map(({ nextDueAtMs = Infinity }) => nextDueAtMs));
  return atMs < PARKED_AT_MS ? atMs : undefined;
}
