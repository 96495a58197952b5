/**
 * Lets `OutboxRelay` use the minimal `OutboxStore` that the wire contract (the specification shared
 * by all SDKs) defines. Such a store has no leases, backoff or parking (giving up on a row), so
 * this adapter tracks them in memory. Other processes cannot see that state, so only one relay may
 * use the store at a time, and claims need no token.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { BoundedMap } from "../internal/util/bounded_map.ts";
import { JOB_ROW_QUEUE } from "../internal/util/job_row_queue.ts";
import { nextRowLimit } from "./batch_bytes.ts";
import { orderingUnitOf } from "./rows.ts";
import type {
  LeasingOutboxStore,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
  OutboxStore,
} from "./store.ts";

/** Maximum number of due times kept. A failing row that is forgotten is retried immediately. */
const MAX_TRACKED_ROWS = 100_000;
/** A claim doubles its fetch size until it finds a due row, or until it has reached this size. */
const MAX_SEARCHED_ROWS = 100_000;

/** Adds in-memory leases to an `OutboxStore`. */
export class ContractStore implements LeasingOutboxStore {
  readonly table: string = "outbox";
  readonly #store: OutboxStore;
  readonly #clock: Clock;
  /** When each leased or failed row is due again, by `Clock.elapsed`. `Infinity` means parked. */
  readonly #dueAtMs: Map<string, number> = new BoundedMap(MAX_TRACKED_ROWS);
  /** Rows in the last fetch that were not due. The next claim fetches that many extra. */
  #notDueCount = 0;
  /**
   * Row limit of the next claim. `fetchUnpublished` takes a row count but no byte limit, so this is
   * estimated from the size of the last batch's rows.
   */
  #maxRows = Infinity;
  /** Fetches in flight: when each one's lease expires, and the ids published since it started. */
  readonly #pendingFetches: Set<{ readonly endMs: number; readonly marked: Set<string> }> =
    new Set();

  constructor(store: OutboxStore, clock: Clock) {
    this.#store = store;
    this.#clock = clock;
  }

  save(encoded: string, queue: string, details?: OutboxDetails): Promise<string> {
    return this.#store.save(encoded, queue, details);
  }

  async claim(requestedLimit: number, leaseMs: number): Promise<OutboxClaim> {
    const limit = Math.min(requestedLimit, this.#maxRows);
    // The store may lock the rows that it returns, so fetch extra rows only to get past rows that
    // cannot be claimed yet.
    for (let fetchSize = limit + this.#notDueCount;; fetchSize *= 2) {
      const pendingFetch = { endMs: this.#clock.elapsed() + leaseMs, marked: new Set<string>() };
      this.#pendingFetches.add(pendingFetch);
      try {
        const rows = await this.#store.fetchUnpublished(fetchSize, { firstOfKey: true });
        // The store may have read a row just before it was marked as published. Do not resend it.
        const unpublishedRows = pendingFetch.marked.size === 0
          ? rows
          : rows.filter(({ id }) => !pendingFetch.marked.has(id));
        const records = this.#leaseDueRows(unpublishedRows, limit, leaseMs);
        if (records.length > 0 || rows.length < fetchSize || fetchSize >= MAX_SEARCHED_ROWS) {
          const totalLength = records.reduce((sum, { body }) => sum + (body?.length ?? 0), 0);
          this.#maxRows = nextRowLimit(records.length, totalLength);
          return { token: "", records, isCut: limit < requestedLimit && records.length === limit };
        }
      } finally {
        this.#pendingFetches.delete(pendingFetch);
      }
    }
  }

  /**
   * Leases up to `limit` due rows, each the first of its queue and key. A job's parked row blocks no
   * later row. Sets `#notDueCount`.
   */
  #leaseDueRows(rows: readonly OutboxRecord[], limit: number, leaseMs: number): OutboxRecord[] {
    const nowMs = this.#clock.elapsed();
    const records: OutboxRecord[] = [];
    const seenKeys: Set<string> = new Set();
    this.#notDueCount = 0;
    for (const record of rows) {
      const orderKey = orderingUnitOf(record);
      if ((this.#dueAtMs.get(record.id) ?? 0) > nowMs) this.#notDueCount++;
      else if (!(orderKey !== undefined && seenKeys.has(orderKey)) && records.length < limit) {
        records.push(record);
        this.#dueAtMs.set(record.id, nowMs + leaseMs);
      }
      const isParkedJob = record.queue === JOB_ROW_QUEUE &&
        this.#dueAtMs.get(record.id) === Infinity;
      if (orderKey !== undefined && !isParkedJob) seenKeys.add(orderKey);
    }
    return records;
  }

  async published(ids: readonly string[]): Promise<void> {
    await this.#store.markPublished([...ids]);
    for (const pendingFetch of this.#pendingFetches) {
      // A fetch may hang forever. Forget it once its lease expires, because the relay would no
      // longer send its rows.
      if (this.#clock.elapsed() >= pendingFetch.endMs) this.#pendingFetches.delete(pendingFetch);
      else for (const id of ids) pendingFetch.marked.add(id);
    }
    for (const id of ids) this.#dueAtMs.delete(id);
  }

  async failed(_token: string, failures: readonly OutboxFailure[]): Promise<void> {
    for (const { id, error, counted, retryInMs } of failures) {
      if (counted) await this.#store.markFailed(id, error);
      this.#dueAtMs.set(id, retryInMs === null ? Infinity : this.#clock.elapsed() + retryInMs);
    }
  }

  release(_token: string, ids: readonly string[]): Promise<void> {
    for (const id of ids) this.#dueAtMs.delete(id);
    return Promise.resolve();
  }
}
