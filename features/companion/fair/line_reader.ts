/**
 * Reads a fair queue's _line_ (its backlog in the companion's store) for operator tools. The
 * entries are stored as timers, but tools show them as ready messages.
 *
 * An entry's `dueAtMs` is not a time but its _round_, its rank in the round-robin order of keys,
 * or its key's _shelf_.
 * While a worker has claimed the entry, it is `CLAIMED_OFFSET` plus the time at which the lease expires.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { EventLoopYield } from "../../../internal/util/event_loop_yield.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { NO_HEADERS } from "../../../transports/kit/rules.ts";
import type { Peeked } from "../../../transports/kit/transport.ts";
import type { StoredTimer } from "../store/store.ts";
import { decodeTimer } from "../timers/timer.ts";
import { PAGE_BYTES, type TimerSource } from "../timers/waiting_timers.ts";
import { MAX_BATCH_SIZE } from "./line.ts";
import { hasLeaseExpired } from "./line_position.ts";
import { FIRST_SHELF } from "./shelf_format.ts";

/** A message that waits in a line. */
export interface Entry {
  readonly message: Peeked & { readonly properties?: string };
  readonly record: StoredTimer;
  /** When the message left the broker, as a Unix time. Undefined if it cannot be decoded. */
  readonly movedAtMs: number | undefined;
  /** True while a worker has claimed the entry in order to send it to the broker. */
  readonly isLeaving: boolean;
}

export interface LineRange {
  readonly max?: number | undefined;
  /** Starts after the entry with this cursor. */
  readonly after?: string | undefined;
}

/** Entries sampled to estimate a line's age. The first round has each key's oldest message. */
const AGE_SAMPLE_SIZE = 20;

/** A cursor names one entry, in the form `line:<dueAtMs>:<id>`. */
const CURSOR_PATTERN = /^line:(\d+):(.*)$/s;

export function isLineCursor(cursor: string | undefined): boolean {
  return cursor?.startsWith("line:") === true;
}

/** Yields the entries of a line in order, in pages and without duplicates. */
export async function* linePages(
  { calls, names, host: { clock } }: TimerSource,
  queue: string,
  { max = Infinity, after: cursor }: LineRange = {},
): AsyncGenerator<readonly Entry[], void, void> {
  const [, round, id = ""] = cursor === undefined
    ? []
    : CURSOR_PATTERN.exec(cursor) ?? refuseOption("after", cursor, "the cursor of a message");
  let after = round === undefined ? undefined : { dueAtMs: Number(round), id };
  const ids = new Set<string>();
  // SQLite answers synchronously, so a long read would block signals and timeouts.
  const eventLoop = new EventLoopYield(clock);
  try {
    for (let hasMore = true; hasMore && ids.size < max;) {
      await eventLoop.ifOverdue();
      const range = {
        max: Math.min(max - ids.size, MAX_BATCH_SIZE),
        maxBytes: PAGE_BYTES,
        after,
      };
      const page = await calls.call(
        "read timers",
        (store, signal) => store.list(names.lineOf(queue), range, signal),
      );
      const bytes = page.reduce((sum, { data }) => sum + data.length, 0);
      hasMore = page.length === range.max || bytes >= PAGE_BYTES;
      after = page.at(-1);
      // A claim moves an entry to the end of the line, where this scan would meet it again. The
      // filter adds each id to the set, and keeps the entry only if the set has grown.
      const newRecords = page.filter(({ id }) => ids.size < ids.add(id).size);
      if (newRecords.length > 0) yield newRecords.map((record) => toEntry(record, clock.now()));
    }
  } finally {
    eventLoop.close();
  }
}

/** Returns the first few entries of the rounds and the shelves, as a sample of the oldest. */
export async function readFirstEntries(
  source: TimerSource,
  queue: string,
): Promise<readonly Entry[]> {
  const readSample = async (after?: string): Promise<readonly Entry[]> => {
    for await (const page of linePages(source, queue, { max: AGE_SAMPLE_SIZE, after })) return page;
    return [];
  };
  const first = await readSample();
  const mayHideShelves = first.length === AGE_SAMPLE_SIZE &&
    first.at(-1)!.record.dueAtMs < FIRST_SHELF;
  return mayHideShelves ? [...first, ...await readSample(`line:${FIRST_SHELF}:`)] : first;
}

/** Returns how long the oldest of the first few entries has waited, or 0 for an empty line. */
export async function lineAgeMsOf(source: TimerSource, queue: string): Promise<number> {
  const [sample, nowMs] = [await readFirstEntries(source, queue), source.host.clock.now()];
  return Math.max(0, ...sample.map(({ movedAtMs = nowMs }) => nowMs - movedAtMs));
}

/** Converts a stored entry for display. If it cannot be decoded, its raw bytes become the body. */
function toEntry(record: StoredTimer, nowMs: number): Entry {
  const timer = orUndefined(() => decodeTimer(record.data));
  const { body = record.data, headers = NO_HEADERS, key, timer: extras } = timer?.message ?? {};
  const cursor = `line:${record.dueAtMs}:${record.id}`;
  return {
    message: {
      body,
      headers,
      ...(key !== undefined && { key }),
      ...(extras?.properties && { properties: extras.properties }),
      state: "ready",
      cursor,
    },
    record,
    movedAtMs: timer?.dueAtMs,
    isLeaving: !hasLeaseExpired(record.dueAtMs, nowMs),
  };
}
