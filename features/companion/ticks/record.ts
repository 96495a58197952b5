/**
 * The stored form of a schedule. Its record is kept as a timer of a queue that no worker serves, so it needs no table
 * or key of its own, and one `swap` writes it together with the timer of a tick.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import type { CounterChange, StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import type { Found, SharedCalls } from "./shared_calls.ts";

/** A recurring schedule. */
export interface Schedule {
  /** Its name. */
  readonly name: string;
  /** The queue of its messages. */
  readonly queue: string;
  /** Their URN. */
  readonly urn: string;
  /** Its next tick, in Unix milliseconds; null when its rule has none. A past time shows that no instance runs it. */
  readonly nextAtMs: number | null;
  /** The tick before that one, where it is known. */
  readonly lastAtMs?: number | undefined;
  /** Its rule as text, or null for one that cannot be shown. It is absent while release 0.5.0 keeps the schedule. */
  readonly rule?: string | null | undefined;
  /** Its option `overlap`. */
  readonly overlap?: "skip" | undefined;
}

/** The JSON of a record. Times are Unix milliseconds. */
export interface ScheduleRecord extends Schedule {
  readonly v: 1;
  /** The time after which the rule gave `nextAtMs`, and the time at which that tick was stored. */
  readonly afterMs: number;
  readonly storedAtMs: number;
  /** The number of that tick, and its timer. */
  readonly serial: number;
  readonly timer: TimerVersion;
  /** A hash of the message and its options. */
  readonly content: string;
  /** The time of the declaration that the record follows, and when an instance last agreed with it. */
  readonly declaredAtMs: number;
  readonly seenAtMs: number;
  /** The last write of an instance that has met a different declaration, whose instances may still run. */
  readonly contestedAtMs?: number | undefined;
  /** Set by `unschedule`. The record stays for a day, so that running instances can tell that from lost data. */
  readonly ended?: true;
}

/** A record, and the write that it came from. */
export interface Stored {
  readonly record: ScheduleRecord;
  readonly as: TimerVersion;
}

const TICK = "tick ";
const PAGE = 500;

/** Returns `meta.id` of a tick: a UUID of version 7, made of its time and the name. */
export function tickId(name: string, atMs: number): string {
  const digits = atMs.toString(16).padStart(12, "0") + hashOf(name);
  return digits.replace(/(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-7$3-8$4-");
}

/** Returns the key of the counter that holds the time of a schedule's last release. */
export function releaseKey({ scope }: Names, name: string): string {
  return TICK + hashOf(`${scope} ${name}`);
}

/** Returns true for the timer of a tick. */
export function isTick({ id }: TimerVersion): boolean {
  return id.startsWith(TICK);
}

/** Returns the changes that note the release of the ticks among these timers. Their ids begin with that key. */
export function releasesOf(timers: readonly TimerVersion[], nowMs: number): CounterChange[] {
  const keys = timers.filter(isTick).map(({ id }) => id.split("#")[0]!);
  return [...new Set(keys)].flatMap((key) => [{ key, by: null }, { key, by: nowMs }]);
}

/** Returns the timer that holds a record. */
export function encodeRecord(names: Names, record: ScheduleRecord, version: string): StoredTimer {
  const queue = names.schedules;
  const data = new TextEncoder().encode(JSON.stringify(record));
  return { id: `${queue} ${record.name}\n`, version, queue, dueAtMs: 0, data };
}

/** Reads the record of one name. */
export async function readRecord(
  calls: SharedCalls,
  { schedules }: Names,
  name: string,
): Promise<Stored | undefined> {
  const found = await calls.read(schedules, `${schedules} ${name}\n`);
  return found && decodeRecord(found)[0];
}

/** Reads all records, by name. */
export async function readRecords(calls: StoreCalls, { schedules }: Names): Promise<Stored[]> {
  return (await readAll(calls, schedules)).flatMap(decodeRecord);
}

/** Reads the records that are kept under the name of a queue. */
export async function readAll(calls: StoreCalls, queue: string): Promise<StoredTimer[]> {
  const all: StoredTimer[] = [];
  for (let isFull = true; isFull;) {
    const range = { max: PAGE, after: { dueAtMs: 0, id: all.at(-1)?.id ?? queue } };
    const page = await calls.call(
      "read schedules",
      (store, signal) => store.list(queue, range, signal),
    );
    all.push(...page);
    isFull = page.length === PAGE;
  }
  return all;
}

function decodeRecord({ id, version, queue, data }: Found): Stored[] {
  const record = orUndefined(() => JSON.parse(new TextDecoder().decode(data)) as ScheduleRecord);
  return record?.v === 1 ? [{ record, as: { id, version, queue } }] : [];
}
