/**
 * Reads the line of a queue for tools. To them its entries are ready messages, and no timers.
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
import { BATCH, CLAIMED } from "./line.ts";

/** A message that waits in a line. */
export interface Entry {
  readonly message: Peeked & { readonly properties?: string };
  readonly record: StoredTimer;
  /** The time at which it left the broker, in Unix milliseconds; undefined when it cannot be read. */
  readonly movedAtMs: number | undefined;
  /** True while a worker sends it to the broker. */
  readonly isLeaving: boolean;
}

/** The part of a line to read. */
export interface LineRange {
  readonly max?: number | undefined;
  /** The cursor of an entry. */
  readonly after?: string | undefined;
}

/** The first round has the oldest message of each key. So many of its entries stand for the age of the line. */
const HEAD = 20;

const CURSOR = /^line:(\d+):(.*)$/s;

/** Returns true for the cursor of an entry. */
export function isLineCursor(cursor: string | undefined): boolean {
  return cursor?.startsWith("line:") === true;
}

/** Yields the entries in the order of their turns, in batches. Each comes once, although a claim moves it to the end. */
export async function* linePages(
  { calls, names, host: { clock } }: TimerSource,
  queue: string,
  { max = Infinity, after: cursor }: LineRange = {},
): AsyncGenerator<readonly Entry[], void, void> {
  const [, round, id = ""] = cursor === undefined
    ? []
    : CURSOR.exec(cursor) ?? refuseOption("after", cursor, "the cursor of a message");
  let after = round === undefined ? undefined : { dueAtMs: Number(round), id };
  const seen = new Set<string>();
  // SQLite answers at once, so a long read would block signals and timeouts.
  const turns = new EventLoopYield(clock);
  try {
    for (let hasMore = true; hasMore && seen.size < max;) {
      await turns.ifOverdue();
      const range = { max: Math.min(max - seen.size, BATCH), maxBytes: PAGE_BYTES, after };
      const page = await calls.call(
        "read timers",
        (store, signal) => store.list(names.lineOf(queue), range, signal),
      );
      const bytes = page.reduce((sum, { data }) => sum + data.length, 0);
      hasMore = page.length === range.max || bytes >= PAGE_BYTES;
      after = page.at(-1);
      const fresh = page.filter(({ version }) => seen.size < seen.add(version).size);
      if (fresh.length > 0) yield fresh.map((record) => entryOf(record, clock.now()));
    }
  } finally {
    turns.close();
  }
}

/** Returns the first entries, among which the oldest is sought. */
export async function lineHeadOf(source: TimerSource, queue: string): Promise<readonly Entry[]> {
  for await (const page of linePages(source, queue, { max: HEAD })) return page;
  return [];
}

/** Returns how long the oldest of those has been in the line, in milliseconds, or 0. */
export async function lineAgeMsOf(source: TimerSource, queue: string): Promise<number> {
  const [head, nowMs] = [await lineHeadOf(source, queue), source.host.clock.now()];
  return Math.max(0, ...head.map(({ movedAtMs = nowMs }) => nowMs - movedAtMs));
}

/** One that cannot be read shows all its bytes. */
function entryOf(record: StoredTimer, nowMs: number): Entry {
  const timer = orUndefined(() => decodeTimer(record.data));
  const { body = record.data, headers = NO_HEADERS, key, timer: marks } = timer?.message ?? {};
  const cursor = `line:${record.dueAtMs}:${record.id}`;
  return {
    message: {
      body,
      headers,
      ...(key !== undefined && { key }),
      ...(marks?.properties && { properties: marks.properties }),
      state: "ready",
      cursor,
    },
    record,
    movedAtMs: timer?.dueAtMs,
    isLeaving: record.dueAtMs > CLAIMED + nowMs,
  };
}
