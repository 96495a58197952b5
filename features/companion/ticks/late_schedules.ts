/**
 * Finds the schedules whose next tick no instance has stored, for statuses and scrapes.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { orUndefined } from "../../../core/thrown.ts";
import type { LateSchedule } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import { readRecords } from "./record.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** By the full name of their queue. */
type Late = ReadonlyMap<string | undefined, readonly LateSchedule[]>;

/** A shorter gap can be a restart. All times are milliseconds. */
const LATE_MS = 60_000;
/** A reading is used again for this long for each full hundred of records: five minutes for 10,000. */
const REUSE_MS = 3_000;

/** One reading of the records serves all queues, if their callers are known to reach the same store. */
export class LateSchedules {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #clock: Clock;
  #reading: Promise<Late> | undefined;
  #place: object | undefined;
  #untilMs = -Infinity;

  constructor(calls: StoreCalls, names: Names, clock: Clock) {
    this.#calls = calls;
    this.#names = names;
    this.#clock = clock;
  }

  async of(queue: string | undefined): Promise<LateSchedule[]> {
    const { place } = this.#calls;
    const isShared = place !== undefined && place === this.#place;
    if (!isShared || this.#clock.elapsed() >= this.#untilMs) this.#reading = this.#read();
    this.#place = place;
    const late = await this.#reading!;
    const found = queue === undefined
      ? [...late.values()]
      : this.#names.servedBy(queue).map((one) => late.get(this.#names.of(one)) ?? []);
    return found.flat().sort((a, b) => b.lateMs - a.lateMs);
  }

  async #read(): Promise<Late> {
    const nowMs = this.#clock.now();
    this.#untilMs = Infinity;
    const stored = await readRecords(this.#calls, this.#names).catch((error) => {
      this.#untilMs = -Infinity;
      throw error;
    });
    this.#untilMs = this.#clock.elapsed() + Math.floor(stored.length / 100) * REUSE_MS;
    const late = stored.flatMap(({ record: { name, queue, nextAtMs, ended } }) => {
      const lateMs = nowMs - (nextAtMs ?? Infinity);
      return ended || lateMs < LATE_MS ? [] : { name, queue, lateMs };
    });
    return Map.groupBy(late, ({ queue }) => orUndefined(() => this.#names.of(queue)));
  }
}
