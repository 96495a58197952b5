/**
 * An in-memory outbox store for tests and demos. It has no transactions.
 *
 * Row ids are `ob-1`, `ob-2` and so on. Contract: C233.
 *
 * @module
 */

import { orderingUnitOf } from "./rows.ts";
import type { OutboxDetails, OutboxRecord, OutboxStore } from "./store.ts";

interface Row {
  readonly id: string;
  readonly body: string;
  readonly queue: string;
  readonly details: OutboxDetails;
  attempts: number;
  error: string;
  /** The next row with the same queue and key. */
  next?: Row;
}

/** An outbox store that keeps its rows in memory, for tests and demos. */
export class InMemoryOutboxStore implements OutboxStore {
  readonly #rows: Map<string, Row> = new Map();
  readonly #pending: Set<Row> = new Set();
  /** Pending rows that no older row of their key blocks, in the order they unblocked or failed. */
  readonly #unblocked: Set<Row> = new Set();
  /** The newest row of each queue and key that has pending rows. */
  readonly #newestByKey: Map<string, Row> = new Map();

  /**
   * Saves an encoded envelope.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @returns `ob-1`, `ob-2`, …
   */
  save(encoded: string, queue: string, details: OutboxDetails = {}): Promise<string> {
    const id = `ob-${this.#rows.size + 1}`;
    const row: Row = { id, body: encoded, queue, details, attempts: 0, error: "" };
    this.#rows.set(id, row);
    this.#pending.add(row);
    const unit = orderingUnitOf({ queue, ...details });
    const previous = unit === undefined ? undefined : this.#newestByKey.get(unit);
    if (previous === undefined) this.#unblocked.add(row);
    else previous.next = row;
    if (unit !== undefined) this.#newestByKey.set(unit, row);
    return Promise.resolve(id);
  }

  /**
   * Returns the pending rows.
   *
   * @param limit Maximum number of rows.
   * @param options `firstOfKey` omits rows that wait for an older row with the same queue and key.
   * @returns The rows, oldest first. With `firstOfKey`, a row moves to the end when it is unblocked
   *   or fails.
   */
  fetchUnpublished(
    limit: number,
    options: { readonly firstOfKey?: boolean } = {},
  ): Promise<readonly OutboxRecord[]> {
    const records: OutboxRecord[] = [];
    const rows = options.firstOfKey ? this.#unblocked : this.#pending;
    for (const { id, body, queue, attempts, details } of rows) {
      if (records.length >= limit) break;
      records.push({ id, body, queue, attempts, ...details });
    }
    return Promise.resolve(records);
  }

  /**
   * Marks rows as published.
   *
   * @param ids The row ids. Unknown ids are ignored.
   */
  markPublished(ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      const row = this.#rows.get(id);
      if (!row || !this.#pending.delete(row) || !this.#unblocked.delete(row)) continue;
      // The row was the oldest of its key, so unblock the next row that is still pending.
      let { next } = row;
      while (next && !this.#pending.has(next)) next = next.next;
      if (next) this.#unblocked.add(next);
      else this.#newestByKey.delete(orderingUnitOf({ queue: row.queue, ...row.details }) ?? "");
    }
    return Promise.resolve();
  }

  /**
   * Counts a failure and leaves the row pending.
   *
   * @param id The row id. An unknown id is ignored.
   * @param error The reason for the failure.
   */
  markFailed(id: string, error: string): Promise<void> {
    const row = this.#rows.get(id);
    if (row) {
      row.attempts++;
      row.error = error;
      // Move the row to the end, so that a relay need not reread it ahead of all the other rows.
      if (this.#unblocked.delete(row)) this.#unblocked.add(row);
    }
    return Promise.resolve();
  }

  /** Returns the number of pending rows. */
  pendingCount(): number {
    return this.#pending.size;
  }

  /**
   * Returns the number of failures of a row.
   *
   * @param id The row id.
   * @returns The count, or 0 for an unknown row.
   */
  attemptsOf(id: string): number {
    return this.#rows.get(id)?.attempts ?? 0;
  }

  /**
   * Returns the last error of a row.
   *
   * @param id The row id.
   * @returns The error, or `""` if there is none.
   */
  lastErrorOf(id: string): string {
    return this.#rows.get(id)?.error ?? "";
  }
}
