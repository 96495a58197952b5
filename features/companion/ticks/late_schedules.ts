/**
 * Finds the schedules that have stopped ticking, for status reports and metrics. A _tick_ is the
 * message that a schedule publishes. Once a tick is due, a running instance stores the next one, so
 * a schedule whose `nextAtMs` stays in the past is _late_.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { orUndefined } from "../../../core/thrown.ts";
import type { LateSchedule } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import { readRecords } from "./record.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** Keyed by the queue's name in the store, or by undefined if the transport refuses its name. */
type LateByQueue = ReadonlyMap<string | undefined, readonly LateSchedule[]>;

/** A tick that is overdue by less than this may only mean that an instance is restarting. */
const MIN_LATE_MS = 60_000;
/** A result is cached this long for each full hundred records: five minutes for 10,000. */
const CACHE_MS_PER_100_RECORDS = 3_000;

/** Reads all schedules' records, and shares the result among callers that reach the same server. */
export class LateSchedules {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #clock: Clock;
  #cached: Promise<LateByQueue> | undefined;
  /** The server that `#cached` came from. See `StoreCalls.place`. */
  #cachedServer: object | undefined;
  /** The expiry, by `Clock.elapsed`. Infinity during a read, and -Infinity without a result. */
  #cachedUntilMs = -Infinity;

  constructor(calls: StoreCalls, names: Names, clock: Clock) {
    this.#calls = calls;
    this.#names = names;
    this.#clock = clock;
  }

  /** Returns the late schedules of a queue and its topic, or of all queues, most overdue first. */
  async of(queue: string | undefined): Promise<LateSchedule[]> {
    const { place } = this.#calls;
    const isSameServer = place !== undefined && place === this.#cachedServer;
    if (!isSameServer || this.#clock.elapsed() >= this.#cachedUntilMs) this.#cached = this.#read();
    this.#cachedServer = place;
    const lateByQueue = await this.#cached!;
    const matches = queue === undefined
      ? [...lateByQueue.values()]
      : this.#names.servedBy(queue).map((target) => lateByQueue.get(this.#names.of(target)) ?? []);
    return matches.flat().sort((a, b) => b.lateMs - a.lateMs);
  }

  async #read(): Promise<LateByQueue> {
    const nowMs = this.#clock.now();
    this.#cachedUntilMs = Infinity;
    const records = await readRecords(this.#calls, this.#names).catch((error) => {
      this.#cachedUntilMs = -Infinity;
      throw error;
    });
    this.#cachedUntilMs = this.#clock.elapsed() +
      Math.floor(records.length / 100) * CACHE_MS_PER_100_RECORDS;
    const lateSchedules = records.flatMap(({ record: { name, queue, nextAtMs, ended } }) => {
      const lateMs = nowMs - (nextAtMs ?? Infinity);
      return ended || lateMs < MIN_LATE_MS ? [] : { name, queue, lateMs };
    });
    return Map.groupBy(lateSchedules, ({ queue }) => orUndefined(() => this.#names.of(queue)));
  }
}
