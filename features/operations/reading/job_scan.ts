/**
 * Reads the records of jobs in the order of their expiry, within the limits of one request.
 *
 * @module
 */

import { EventLoopYield } from "../../../internal/util/event_loop_yield.ts";
import { PAGE_BYTES } from "../../companion/timers/waiting_timers.ts";
import { SILENT_MS } from "../../companion/workers/worker_row.ts";
import { decodeRecord, type JobRecord, recordIdOf, UNFINISHED_MS } from "../../jobs/record.ts";
import type { Records } from "../../jobs/records.ts";
import { untilAborted } from "./timers.ts";

/** The most records of one call. */
export const PAGE = 500;

/** A time after every expiry. */
export const END_MS: number = Number.MAX_SAFE_INTEGER;

const MAX_RECORDS = 25_000;
const MAX_BYTES = 16 * 2 ** 20;

/** The expiry and the id of a job. An empty id lies before all records of its time. */
export interface Position {
  readonly dueAtMs: number;
  readonly id: string;
}

/** The records that expire from `fromMs` on and before `untilMs`. */
export interface Span {
  readonly fromMs: number;
  readonly untilMs: number;
  /** A store without `listBack` reads forwards all the same. */
  readonly backwards?: boolean;
}

/** A record, which is undefined if it is unreadable, and the direction in which it was reached. */
export interface Scanned extends Position {
  readonly record: JobRecord | undefined;
  readonly backwards: boolean;
}

/** A worker renews the record of a run for a week. Returns the earliest expiry of those whose worker still reports. */
export function renewedFrom(nowMs: number): number {
  return nowMs + UNFINISHED_MS - SILENT_MS;
}

/** The reads of one request, which share its limits. */
export class JobScan {
  /** True once a limit has ended a read. */
  isCut = false;
  readonly #records: Records;
  readonly #signal: AbortSignal | undefined;
  #recordsLeft: number;
  #bytesLeft: number = MAX_BYTES;

  constructor(records: Records, signal: AbortSignal | undefined, max: number = MAX_RECORDS) {
    this.#records = records;
    this.#signal = signal;
    this.#recordsLeft = max;
  }

  /** Yields the records of a span, or those that follow a position in it, a page at a time. */
  async *pages(span: Span, after?: Position): AsyncGenerator<readonly Scanned[]> {
    if (span.fromMs >= span.untilMs) return;
    // SQLite answers at once, so a long read would block its own signal.
    const turns = new EventLoopYield(this.#records.clock);
    try {
      while (this.#recordsLeft > 0 && this.#bytesLeft > 0) {
        await turns.ifOverdue();
        const page = await untilAborted(this.#page(span, after), this.#signal);
        const inside = page.filter(({ dueAtMs }) =>
          dueAtMs >= span.fromMs && dueAtMs < span.untilMs
        );
        yield inside;
        if (page.length === 0 || inside.length < page.length) return;
        after = page.at(-1);
      }
      this.isCut = true;
    } finally {
      turns.close();
    }
  }

  #page(span: Span, after: Position | undefined): Promise<readonly Scanned[]> {
    const queue = this.#records.link.names.jobs;
    const prefix = recordIdOf(queue, "");
    return this.#records.call("read jobs", async (store, signal) => {
      const backwards = span.backwards === true && store.listBack !== undefined;
      // The records around the position of an earlier request may have expired since.
      const { dueAtMs, id } = after && (backwards || after.dueAtMs >= span.fromMs)
        ? after
        : { dueAtMs: backwards ? span.untilMs : span.fromMs, id: "" };
      const range = {
        max: Math.min(PAGE, this.#recordsLeft),
        maxBytes: Math.min(PAGE_BYTES, this.#bytesLeft),
        after: { dueAtMs, id: prefix + id },
      };
      const page = backwards
        ? await store.listBack!(queue, range, signal)
        : await store.list(queue, range, signal);
      this.#recordsLeft -= page.length;
      this.#bytesLeft -= page.reduce((sum, { data }) => sum + data.length, 0);
      return page.map(({ dueAtMs, id, data }) => (
        { dueAtMs, id: id.slice(prefix.length), record: decodeRecord(data), backwards }
      ));
    });
  }
}
