/**
 * Reads a queue's _timers_ (delayed messages in the companion) for browsing and status reports,
 * without changing them. A _parked_ timer is one that can never be published.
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

/** A delayed message that is waiting in the companion. */
export interface WaitingTimer extends Peeked {
  /** The time at which it was scheduled to be sent to the broker, in Unix milliseconds. */
  readonly dueAtMs: number;
  /** True if `cancel` accepts its `meta.id`. */
  readonly cancelable: boolean;
  /** Pass this as `after` to continue with the next timer. */
  readonly cursor: string;
  /** Set if it can never be sent, to the reason. It stays until dropped, cancelled or replaced. */
  readonly parked?: string;
}

/** The dependencies needed to read a client's timers. */
export interface TimerSource {
  readonly calls: StoreCalls;
  readonly names: Names;
  readonly host: Pick<CompanionHost, "clock">;
}

const MAX_TIMERS_PER_PAGE = 100;
/** A page takes no more timers once their data has reached this size. */
export const PAGE_BYTES = 4_194_304;
/** How many of a queue's earliest timers are searched for the most overdue one. */
const OVERDUE_SAMPLE_SIZE = 10;

/** `timer:<0 for the queue, 1 for its topic or address>:<due time in the store>:<id>`. */
const CURSOR_PATTERN = /^timer:([01]):(\d+):(.*)$/s;

/** Returns true if a cursor points at a timer, and not into the broker's queue. */
export function isTimerCursor(cursor: string): boolean {
  return cursor.startsWith("timer:");
}

/** Yields a queue's timers, earliest first, and then the timers of its topic or address. */
export async function* waitingTimers(
  { calls, names }: { readonly calls: StoreCalls; readonly names: Names },
  queue: string,
  { max, after: cursor }: { readonly max: number; readonly after: string | undefined },
): AsyncGenerator<WaitingTimer, void, void> {
  const [, startQueueIndex = "0", cursorDueAt, id = ""] = cursor === undefined
    ? []
    : CURSOR_PATTERN.exec(cursor) ?? refuseOption("after", cursor, "the cursor of a timer");
  let after = cursorDueAt === undefined ? undefined : { dueAtMs: Number(cursorDueAt), id };
  let remaining = max;
  for (const [queueIndex, servedQueue] of names.servedBy(queue).entries()) {
    if (queueIndex < Number(startQueueIndex)) continue;
    for (let hasMore = true; hasMore && remaining > 0;) {
      const range = { max: Math.min(remaining, MAX_TIMERS_PER_PAGE), maxBytes: PAGE_BYTES, after };
      const page = await calls.call(
        "read timers",
        (store, signal) => store.list(names.of(servedQueue), range, signal),
      );
      for (const timer of page) yield toWaitingTimer(timer, queueIndex);
      remaining -= page.length;
      const bytes = page.reduce((sum, { data }) => sum + data.length, 0);
      hasMore = page.length === range.max || bytes >= PAGE_BYTES;
      after = page.at(-1);
    }
    after = undefined;
  }
}

/** Returns how far a queue's most overdue timer is past its requested time, or 0. */
export async function overdueMsOf(
  { calls, counts, names, host }: TimerSource & { readonly counts: TimerCounts },
  queue: string,
): Promise<number> {
  const nowMs = host.clock.now();
  // A claim or a failed publish moves an overdue timer's time in the store into the near future.
  const mayBeDue = (atMs = Infinity): boolean => atMs <= nowMs + MAX_POSTPONED_MS;
  if (!mayBeDue(await counts.nextDueAtMs(queue))) return 0;
  const range = { max: OVERDUE_SAMPLE_SIZE, maxBytes: PAGE_BYTES };
  const pages = await calls.call(
    "read timers",
    (store, signal) =>
      Promise.all(
        names.servedBy(queue).map((target) => store.list(names.of(target), range, signal)),
      ),
  );
  const possiblyDueTimers = pages.flat().filter(({ dueAtMs }) => mayBeDue(dueAtMs));
  return Math.max(0, ...possiblyDueTimers.map((timer) => nowMs - toWaitingTimer(timer, 0).dueAtMs));
}

export async function hasParkedTimers(source: TimerSource, queue: string): Promise<boolean> {
  const { calls, names } = source;
  // Parked timers have the latest possible due time, so start listing just before that time.
  const range = {
    max: MAX_TIMERS_PER_PAGE,
    maxBytes: PAGE_BYTES,
    after: { dueAtMs: PARKED_AT_MS - 1, id: "~" },
  };
  const pages = await calls.call(
    "read timers",
    (store, signal) =>
      Promise.all(
        names.servedBy(queue).map((target) => store.list(names.of(target), range, signal)),
      ),
  );
  return pages.flat().some((timer) => toWaitingTimer(timer, 0).parked);
}

/** Converts a stored timer for display. If it cannot be decoded, its raw bytes become the body. */
function toWaitingTimer(stored: StoredTimer, queueIndex: number): WaitingTimer {
  const { id, dueAtMs, data } = stored;
  const timer = orUndefined(() => decodeTimer(data));
  const { body = data, headers = NO_HEADERS, key, timer: timerFields } = timer?.message ?? {};
  // A timer whose requested time is itself `PARKED_AT_MS` is only waiting, and is not parked.
  const isParked = dueAtMs === PARKED_AT_MS && timer?.dueAtMs !== dueAtMs;
  return {
    body,
    headers,
    ...(key !== undefined && { key }),
    ...(timerFields?.properties && { properties: timerFields.properties }),
    state: "delayed",
    dueAtMs: timer?.dueAtMs ?? dueAtMs,
    cancelable: hasMessageId(stored),
    cursor: `timer:${queueIndex}:${dueAtMs}:${id}`,
    ...(isParked && { parked: timer ? "too large for the broker" : "unreadable" }),
  };
}
