/**
 * The contract's small store as a relay uses it: it knows no leases, so backoff and parking are this process's own.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { BoundedMap } from "../internal/util/bounded_map.ts";
import { rowsAfter } from "./batch_bytes.ts";
import { orderingUnitOf } from "./rows.ts";
import type {
  LeasingOutboxStore,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
  OutboxStore,
} from "./store.ts";

/** Most failing rows that are remembered; of one that is forgotten the next try comes at once. */
const MAX_FAILING = 100_000;
/** A claim ends its search behind so many rows that wait. */
const MAX_WAITING = 100_000;

/** Leases for a store that has none: one relay at a time. */
export class ContractStore implements LeasingOutboxStore {
  readonly table: string = "outbox";
  readonly #store: OutboxStore;
  readonly #clock: Clock;
  /** Due time of claimed and failing rows, in milliseconds of `Clock.elapsed`; never, when parked. */
  readonly #due: Map<string, number> = new BoundedMap(MAX_FAILING);
  /** Number of rows in the last fetch that were not due. */
  #waiting = 0;
  /** Most rows of the next claim. Such a store takes only a count, so it follows the size of the last rows. */
  #maxRows = Infinity;
  /** Fetches without an answer: the end of their lease, and the rows that were marked since their start. */
  readonly #fetches: Set<{ readonly endMs: number; readonly marked: Set<string> }> = new Set();

  constructor(store: OutboxStore, clock: Clock) {
    this.#store = store;
    this.#clock = clock;
  }

  save(encoded: string, queue: string, details?: OutboxDetails): Promise<string> {
    return this.#store.save(encoded, queue, details);
  }

  async claim(most: number, leaseMs: number): Promise<OutboxClaim> {
    const limit = Math.min(most, this.#maxRows);
    // A store may claim the rows that it returns, so ask for more only when it returns rows that wait.
    for (let wanted = limit + this.#waiting;; wanted *= 2) {
      const open = { endMs: this.#clock.elapsed() + leaseMs, marked: new Set<string>() };
      this.#fetches.add(open);
      try {
        const fetched = await this.#store.fetchUnpublished(wanted, { firstOfKey: true });
        // The store may have read a row before its mark.
        const fresh = open.marked.size === 0
          ? fetched
          : fetched.filter(({ id }) => !open.marked.has(id));
        const records = this.#lease(fresh, limit, leaseMs);
        if (records.length > 0 || fetched.length < wanted || wanted >= MAX_WAITING) {
          const length = records.reduce((sum, { body }) => sum + (body?.length ?? 0), 0);
          this.#maxRows = rowsAfter(records.length, length);
          return { token: "", records, isCut: limit < most && records.length === limit };
        }
      } finally {
        this.#fetches.delete(open);
      }
    }
  }

  /** Leases the rows that are due and the oldest of their key. */
  #lease(fetched: readonly OutboxRecord[], limit: number, leaseMs: number): OutboxRecord[] {
    const now = this.#clock.elapsed();
    const records: OutboxRecord[] = [];
    const blocked: Set<string> = new Set();
    this.#waiting = 0;
    for (const record of fetched) {
      const unit = orderingUnitOf(record);
      if ((this.#due.get(record.id) ?? 0) > now) this.#waiting++;
      else if (!(unit !== undefined && blocked.has(unit)) && records.length < limit) {
        records.push(record);
        this.#due.set(record.id, now + leaseMs);
      }
      if (unit !== undefined) blocked.add(unit);
    }
    return records;
  }

  async published(ids: readonly string[]): Promise<void> {
    await this.#store.markPublished([...ids]);
    for (const open of this.#fetches) {
      // A fetch may never answer. After its lease the relay sends none of its rows.
      if (this.#clock.elapsed() >= open.endMs) this.#fetches.delete(open);
      else for (const id of ids) open.marked.add(id);
    }
    for (const id of ids) this.#due.delete(id);
  }

  async failed(_token: string, failures: readonly OutboxFailure[]): Promise<void> {
    for (const { id, error, counted, retryInMs } of failures) {
      if (counted) await this.#store.markFailed(id, error);
      this.#due.set(id, retryInMs === null ? Infinity : this.#clock.elapsed() + retryInMs);
    }
  }

  release(_token: string, ids: readonly string[]): Promise<void> {
    for (const id of ids) this.#due.delete(id);
    return Promise.resolve();
  }
}
