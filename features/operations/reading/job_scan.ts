/**
 * Pages through job records for the operations that list and search jobs.
 *
 * The companion, the store alongside the broker, keeps each job record as a timer that is due when
 * the record expires. So records are read in order of expiry, and a record's `dueAtMs` is its
 * expiry, not the time when its job runs.
 *
 * @module
 */

import { EventLoopYield } from "../../../internal/util/event_loop_yield.ts";
import { PAGE_BYTES } from "../../companion/timers/waiting_timers.ts";
import { SILENT_MS } from "../../companion/workers/worker_row.ts";
import {
  decodeRecord,
  type JobRecord,
  recordIdOf,
  UNFINISHED_RETENTION_MS,
} from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { untilAborted } from "./timers.ts";

/** Maximum number of records fetched per store call. */
const MAX_RECORDS_PER_PAGE = 500;

/** A time later than any record's expiry. */
export const END_MS: number = Number.MAX_SAFE_INTEGER;

const RECORD_BUDGET = 25_000;
const BYTE_BUDGET = 16 * 2 ** 20;

/** A cursor: a record's expiry and job id. An empty id precedes all records with that expiry. */
export interface Position {
  readonly dueAtMs: number;
  readonly id: string;
}

/** A range of expiry times, from `fromMs` (inclusive) to `untilMs` (exclusive). */
export interface Span {
  readonly fromMs: number;
  readonly untilMs: number;
  /** Reads the latest expiry first. Ignored if the store does not implement `listBack`. */
  readonly backwards?: boolean;
}

/** A record (undefined if it cannot be decoded), with the direction in which it was read. */
export interface ScannedRecord extends Position {
  readonly record: JobRecord | undefined;
  readonly backwards: boolean;
}

/**
 * Returns the earliest expiry that a running job's record can have while its worker is still
 * reporting. The worker keeps renewing the record to expire `UNFINISHED_RETENTION_MS` (a week) ahead.
 */
export function earliestRunningExpiry(nowMs: number): number {
  return nowMs + UNFINISHED_RETENTION_MS - SILENT_MS;
}

/** Reads records for one request. All calls of `pages` share one budget of records and bytes. */
export class JobScan {
  /** True once a read has stopped early because the budget ran out. */
  isTruncated = false;
  readonly #records: Records;
  readonly #signal: AbortSignal | undefined;
  #remainingRecords: number;
  #remainingBytes: number = BYTE_BUDGET;

  constructor(records: Records, signal: AbortSignal | undefined, max: number = RECORD_BUDGET) {
    this.#records = records;
    this.#signal = signal;
    this.#remainingRecords = max;
  }

  /** Yields the records in `span`, a page at a time, starting after the cursor `after` if given. */
  async *pages(span: Span, after?: Position): AsyncGenerator<readonly ScannedRecord[]> {
    if (span.fromMs >= span.untilMs) return;
    // SQLite answers synchronously, so a long read must yield to the event loop to see an abort.
    const eventLoop = new EventLoopYield(this.#records.clock);
    try {
      while (this.#remainingRecords > 0 && this.#remainingBytes > 0) {
        await eventLoop.ifOverdue();
        const page = await untilAborted(this.#readPage(span, after), this.#signal);
        const recordsInSpan = page.filter(({ dueAtMs }) =>
          dueAtMs >= span.fromMs && dueAtMs < span.untilMs
        );
        yield recordsInSpan;
        if (page.length === 0 || recordsInSpan.length < page.length) return;
        after = page.at(-1);
      }
      this.isTruncated = true;
    } finally {
      eventLoop.close();
    }
  }

  #readPage(span: Span, after: Position | undefined): Promise<readonly ScannedRecord[]> {
    const recordQueue = this.#records.link.names.jobs;
    const idPrefix = recordIdOf(recordQueue, "");
    return this.#records.call("read jobs", async (store, signal) => {
      const backwards = span.backwards === true && store.listBack !== undefined;
      // Ignore a forward cursor that now lies before the span, among records that have expired.
      const { dueAtMs, id } = after && (backwards || after.dueAtMs >= span.fromMs)
        ? after
        : { dueAtMs: backwards ? span.untilMs : span.fromMs, id: "" };
      const range = {
        max: Math.min(MAX_RECORDS_PER_PAGE, this.#remainingRecords),
        maxBytes: Math.min(PAGE_BYTES, this.#remainingBytes),
        after: { dueAtMs, id: idPrefix + id },
      };
      const page = backwards
        ? await store.listBack!(recordQueue, range, signal)
        : await store.list(recordQueue, range, signal);
      this.#remainingRecords -= page.length;
      this.#remainingBytes -= page.reduce((sum, { data }) => sum + data.length, 0);
      return page.map(({ dueAtMs, id, data }) => (
        { dueAtMs, id: id.slice(idPrefix.length), record: decodeRecord(data), backwards }
      ));
    });
  }
}
