/**
 * Lists and drops _timers_ (delayed messages in the companion) for the operator tools in
 * `features/operations/`. A drop names the version of the timer that was read, so it never affects
 * a timer that has been replaced in the meantime.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import type { Link } from "./link.ts";
import { isTick } from "./ticks/record.ts";
import type { StoredTimer } from "./store/store.ts";
import { decodeTimer, PARKED_AT_MS } from "./timers/timer.ts";
import { hasMessageId } from "./timers/versions.ts";
import { PAGE_BYTES, type WaitingTimer } from "./timers/waiting_timers.ts";

export interface ListedTimer extends Omit<WaitingTimer, "cursor"> {
  /** The queue, topic or address to which the message will be sent. */
  readonly target: string;
  readonly record: StoredTimer;
  /** True if the timer is a schedule's next message, its _tick_. */
  readonly isTick: boolean;
  /** False if the timer could not be decoded, so that its message cannot be sent. */
  readonly isReadable: boolean;
}

/** Maximum number of timers fetched per store call. */
export const MAX_TIMERS_PER_PAGE = 100;

/**
 * Yields a queue's timers, and then those of its topic or address, as one batch per store read.
 *
 * @param shouldInclude Filters the timers, so a batch may be empty.
 * @param max Maximum number of timers per batch.
 */
export async function* timerPages(
  { calls, names, host }: Link,
  queue: string,
  shouldInclude: (timer: ListedTimer) => boolean,
  max: number = MAX_TIMERS_PER_PAGE,
): AsyncGenerator<readonly ListedTimer[]> {
  // SQLite answers synchronously, so a long read would block signals and timeouts unless it yields.
  const eventLoop = new EventLoopYield(host.clock);
  try {
    for (const target of names.servedBy(queue)) {
      let after: StoredTimer | undefined;
      while (true) {
        await eventLoop.ifOverdue();
        const page = await calls.call(
          "read timers",
          (store, signal) =>
            store.list(
              names.of(target),
              { max: MAX_TIMERS_PER_PAGE, maxBytes: PAGE_BYTES, after },
              signal,
            ),
        );
        if (page.length === 0) break;
        const batch: ListedTimer[] = [];
        for (const stored of page) {
          // A full batch can end within a page, and the next read must continue from there.
          after = stored;
          const timer = toListedTimer(stored, target);
          if (!shouldInclude(timer)) continue;
          batch.push(timer);
          if (batch.length === max) break;
        }
        yield batch;
      }
    }
  } finally {
    eventLoop.close();
  }
}

/** Decodes a stored timer. If it is unreadable, its raw bytes become the body. */
export function toListedTimer(record: StoredTimer, target: string): ListedTimer {
  const timer = orUndefined(() => decodeTimer(record.data));
  const { body = record.data, headers = {}, key = null, timer: metadata } = timer?.message ?? {};
  // A timer that cannot be published is _parked_: the store gets a due time that never comes.
  const isParked = record.dueAtMs === PARKED_AT_MS && timer?.dueAtMs !== PARKED_AT_MS;
  return {
    body,
    headers,
    key,
    target,
    record,
    isTick: isTick(record),
    isReadable: timer !== undefined,
    ...(metadata?.copyFor && { copyFor: metadata.copyFor }),
    ...(metadata?.properties && { properties: metadata.properties }),
    state: "delayed",
    dueAtMs: timer?.dueAtMs ?? record.dueAtMs,
    cancelable: hasMessageId(record),
    ...(isParked && { parked: timer ? "too large for the broker" : "unreadable" }),
  };
}

/** Removes timers, even if a worker has claimed them. */
export function dropTimers({ calls, counts }: Link, timers: readonly StoredTimer[]): Promise<void> {
  return calls.call("drop timers", (store, signal) => store.remove(timers, signal))
    .finally(() => counts.forget());
}
