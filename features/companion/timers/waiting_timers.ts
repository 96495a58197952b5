/**
 * Reads the timers of a queue without changing them.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { NO_HEADERS } from "../../../transports/kit/rules.ts";
import type { Peeked } from "../../../transports/kit/transport.ts";
import type { Names } from "../store/names.ts";
import type { StoredTimer } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { decodeTimer, MAX_POSTPONED_MS, PARKED_AT_MS } from "./timer.ts";
import type { TimerCounts } from "./timer_counts.ts";
import { hasMessageId } from "./versions.ts";

/** A message that waits in the companion. */
export interface WaitingTimer extends Peeked {
  /** The time at which it was asked to go to the broker, in Unix milliseconds. */
  readonly dueAtMs: number;
  /** True if `cancel` accepts its `meta.id`. */
  readonly cancelable: boolean;
  /** The value of `after` that continues after it. */
  readonly cursor: string;
  /** The reason why it can never be released. It stays until it is dropped, cancelled or replaced. */
  readonly parked?: string;
}

/** The way to the timers of one client. */
export interface TimerSource {
  readonly calls: StoreCalls;
  readonly names: Names;
  readonly host: Pick<CompanionHost, "clock">;
}

/** The most timers of one call. */
const PAGE = 100;
/** A call reads no further timer when their data has reached this size. */
export const PAGE_BYTES = 4_194_304;
/** The number of a queue's first timers among which the oldest is sought. */
const HEAD = 10;

const CURSOR = /^timer:([01]):(\d+):(.*)$/s;

/** Returns true for the cursor of a timer, and false for one of a broker. */
export function isTimerCursor(cursor: string): boolean {
  return cursor.startsWith("timer:");
}

/** Yields the timers of a queue, the earliest first, and then those of its topic or address. */
export async function* waitingTimers(
  { calls, names }: { readonly calls: StoreCalls; readonly names: Names },
  queue: string,
  { max, after: cursor }: { readonly max: number; readonly after: string | undefined },
): AsyncGenerator<WaitingTimer, void, void> {
  const [, first = "0", time, id = ""] = cursor === undefined
    ? []
    : CURSOR.exec(cursor) ?? refuseOption("after", cursor, "the cursor of a timer");
  let after = time === undefined ? undefined : { dueAtMs: Number(time), id };
  let left = max;
  for (const [part, served] of names.servedBy(queue).entries()) {
    if (part < Number(first)) continue;
    for (let hasMore = true; hasMore && left > 0;) {
      const range = { max: Math.min(left, PAGE), maxBytes: PAGE_BYTES, after };
      const page = await calls.call(
        "read timers",
        (store, signal) => store.list(names.of(served), range, signal),
      );
      for (const timer of page) yield waitingTimerOf(timer, part);
      left -= page.length;
      const bytes = page.reduce((sum, { data }) => sum + data.length, 0);
      hasMore = page.length === range.max || bytes >= PAGE_BYTES;
      after = page.at(-1);
    }
    after = undefined;
  }
}

/** Returns how long the oldest due timer of a queue has waited since the time that was asked for, or 0. */
export async function overdueMsOf(
  { calls, counts, names, host }: TimerSource & { readonly counts: TimerCounts },
  queue: string,
): Promise<number> {
  const nowMs = host.clock.now();
  const mayBeDue = (atMs = Infinity): boolean => atMs <= nowMs + MAX_POSTPONED_MS;
  if (!mayBeDue(await counts.nextDueAtMs(queue))) return 0;
  const range = { max: HEAD, maxBytes: PAGE_BYTES };
  const heads = await calls.call(
    "read timers",
    (store, signal) =>
      Promise.all(names.servedBy(queue).map((one) => store.list(names.of(one), range, signal))),
  );
  const due = heads.flat().filter(({ dueAtMs }) => mayBeDue(dueAtMs));
  return Math.max(0, ...due.map((timer) => nowMs - waitingTimerOf(timer, 0).dueAtMs));
}

/** Returns true when a queue has a parked timer. */
export async function hasParkedTimers(source: TimerSource, queue: string): Promise<boolean> {
  const { calls, names } = source;
  const range = { max: PAGE, maxBytes: PAGE_BYTES, after: { dueAtMs: PARKED_AT_MS - 1, id: "~" } };
  const last = await calls.call(
    "read timers",
    (store, signal) =>
      Promise.all(names.servedBy(queue).map((one) => store.list(names.of(one), range, signal))),
  );
  return last.flat().some((timer) => waitingTimerOf(timer, 0).parked);
}

/** One that cannot be read shows all its bytes. */
function waitingTimerOf(stored: StoredTimer, part: number): WaitingTimer {
  const { id, dueAtMs, data } = stored;
  const timer = orUndefined(() => decodeTimer(data));
  const { body = data, headers = NO_HEADERS, key, timer: marks } = timer?.message ?? {};
  const isParked = dueAtMs === PARKED_AT_MS && timer?.dueAtMs !== dueAtMs;
  return {
    body,
    headers,
    ...(key !== undefined && { key }),
    ...(marks?.properties && { properties: marks.properties }),
    state: "delayed",
    dueAtMs: timer?.dueAtMs ?? dueAtMs,
    cancelable: hasMessageId(stored),
    cursor: `timer:${part}:${dueAtMs}:${id}`,
    ...(isParked && { parked: timer ? "too large for the broker" : "unreadable" }),
  };
}
