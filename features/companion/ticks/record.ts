/**
 * The stored form of a recurring schedule. Each _tick_ (a message that it publishes) waits
 * in the companion's store as a _timer_ (a delayed message) until it is _released_ to the broker.
 *
 * The schedule's own _record_ is stored as a timer too, on a queue that no worker serves. So it
 * needs no table or key of its own, and one atomic `swap` writes it together with the next tick.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import type { CounterChange, StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import type { FoundTimer, ScheduleCalls } from "./shared_calls.ts";

/** A recurring schedule. */
export interface Schedule {
  /** The name that identifies the schedule, as passed to `schedule()`. */
  readonly name: string;
  /** The queue that its messages are published to. */
  readonly queue: string;
  /** The URN of its messages. */
  readonly urn: string;
  /**
   * The time of the next tick, in Unix milliseconds, or null if the rule yields no more. A time in
   * the past means that no instance is running the schedule.
   */
  readonly nextAtMs: number | null;
  /** The time of the previous tick or of a later manual run, if known. */
  readonly lastAtMs?: number | undefined;
  /** The rule as text, or null if it cannot be shown. Absent if release 0.5.0 stored the tick. */
  readonly rule?: string | null | undefined;
  /** The schedule's `overlap` option. `"skip"` means that its runs must not overlap. */
  readonly overlap?: "skip" | undefined;
}

/**
 * A record, stored as JSON. Times are Unix milliseconds. A _declaration_ is an instance's call of
 * `schedule()`. If instances declare the same name differently, the latest declaration wins.
 */
export interface ScheduleRecord extends Schedule {
  readonly v: 1;
  /** `nextAtMs` is the rule's first tick after this time. */
  readonly afterMs: number;
  /** When the next tick was stored. */
  readonly storedAtMs: number;
  /** The next tick's sequence number. */
  readonly serial: number;
  /** Identifies the timer that holds the next tick. */
  readonly timer: TimerVersion;
  /** A hash of the message and its options. */
  readonly content: string;
  /** When the winning declaration was made. */
  readonly declaredAtMs: number;
  /** When an instance last confirmed that declaration. */
  readonly seenAtMs: number;
  /**
   * The last write by an instance that has ever seen a different declaration, or that found the
   * record lost or ended. Instances with a different declaration may still have been running then.
   */
  readonly contestedAtMs?: number | undefined;
  /** Set by `unschedule`. The record stays for a day, so instances can tell this from data loss. */
  readonly ended?: true;
}

/** A decoded record. `storedAs` identifies its stored version, for a later `swap` or removal. */
export interface StoredRecord {
  readonly record: ScheduleRecord;
  readonly storedAs: TimerVersion;
}

const TICK_ID_PREFIX = "tick ";
const PAGE_SIZE = 500;

/** Returns a tick's `meta.id`: a UUIDv7 derived from its time and the schedule's name. */
export function tickId(name: string, atMs: number): string {
  const hexDigits = atMs.toString(16).padStart(12, "0") + hashOf(name);
  // Group the digits as 8-4-4-4-12, and overwrite two with the UUID's version (7) and variant (8).
  return hexDigits.replace(/(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-7$3-8$4-");
}

/** Returns the key of the counter that records when a schedule's last tick was released. */
export function releaseKey({ scope }: Names, name: string): string {
  return TICK_ID_PREFIX + hashOf(`${scope} ${name}`);
}

/** Returns true if a timer holds a tick, and not an ordinary delayed message. */
export function isTick({ id }: TimerVersion): boolean {
  return id.startsWith(TICK_ID_PREFIX);
}

/**
 * Returns the counter changes that record `nowMs` as the release time of the ticks among `timers`.
 * A tick's id is `<releaseKey>#<serial>`. To set a counter, remove it (`by: null`) and then add.
 */
export function releaseTimeChanges(
  timers: readonly TimerVersion[],
  nowMs: number,
): CounterChange[] {
  const keys = timers.filter(isTick).map(({ id }) => id.split("#")[0]!);
  return [...new Set(keys)].flatMap((key) => [{ key, by: null }, { key, by: nowMs }]);
}

/** Wraps a record in a timer. The line feed that ends the id is part of the stored format. */
export function encodeRecord(names: Names, record: ScheduleRecord, version: string): StoredTimer {
  const queue = names.schedules;
  const data = new TextEncoder().encode(JSON.stringify(record));
  return { id: `${queue} ${record.name}\n`, version, queue, dueAtMs: 0, data };
}

/** Reads one schedule's record. Returns undefined if it is missing or unreadable. */
export async function readRecord(
  calls: ScheduleCalls,
  { schedules }: Names,
  name: string,
): Promise<StoredRecord | undefined> {
  const timer = await calls.read(`${schedules} ${name}\n`);
  return timer && decodeRecord(timer)[0];
}

/** Reads the records of all schedules, ordered by name. Unreadable records are skipped. */
export async function readRecords(
  calls: StoreCalls,
  { schedules }: Names,
): Promise<StoredRecord[]> {
  return (await readAll(calls, schedules)).flatMap(decodeRecord);
}

/** Reads all timers of a queue that holds records, which are all stored with a due time of 0. */
export async function readAll(calls: StoreCalls, queue: string): Promise<StoredTimer[]> {
  const timers: StoredTimer[] = [];
  for (let hasMore = true; hasMore;) {
    const range = { max: PAGE_SIZE, after: { dueAtMs: 0, id: timers.at(-1)?.id ?? queue } };
    const page = await calls.call(
      "read schedules",
      (store, signal) => store.list(queue, range, signal),
    );
    timers.push(...page);
    hasMore = page.length === PAGE_SIZE;
  }
  return timers;
}

/** Returns a list of one record, or an empty list if the data is not a record of format 1. */
function decodeRecord({ id, version, queue, data }: FoundTimer): StoredRecord[] {
  const record = orUndefined(() => JSON.parse(new TextDecoder().decode(data)) as ScheduleRecord);
  return record?.v === 1 ? [{ record, storedAs: { id, version, queue } }] : [];
}
