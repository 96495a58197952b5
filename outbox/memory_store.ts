/**
 * A store in memory, for tests and demos: it has no transactions. Contract: C233.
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
  /** The next row of its queue and key. */
  next?: Row;
}

/** A store in memory, with the ids and helper methods of the contract. */
export class InMemoryOutboxStore implements OutboxStore {
  readonly #rows: Map<string, Row> = new Map();
  readonly #pending: Set<Row> = new Set();
  /** Pending rows without an older pending row of their key, in the order in which they became so or failed. */
  readonly #firsts: Set<Row> = new Set();
  /** The newest row of each queue and key that has pending rows. */
  readonly #lasts: Map<string, Row> = new Map();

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
    const last = unit === undefined ? undefined : this.#lasts.get(unit);
    if (last === undefined) this.#firsts.add(row);
    else last.next = row;
    if (unit !== undefined) this.#lasts.set(unit, row);
    return Promise.resolve(id);
  }

  /**
   * Returns the pending rows.
   *
   * @param limit Maximum number of rows.
   * @param options With `firstOfKey`, it leaves out rows behind a pending row of their queue and key.
   * @returns The rows, the oldest first; with `firstOfKey`, a row is last after it became free or failed.
   */
  fetchUnpublished(
    limit: number,
    options: { readonly firstOfKey?: boolean } = {},
  ): Promise<readonly OutboxRecord[]> {
    const records: OutboxRecord[] = [];
    const rows = options.firstOfKey ? this.#firsts : this.#pending;
    for (const { id, body, queue, attempts, details } of rows) {
      if (records.length >= limit) break;
      records.push({ id, body, queue, attempts, ...details });
    }
    return Promise.resolve(records);
  }

  /**
   * Marks rows as published.
   *
   * @param ids Their ids; unknown ones are ignored.
   */
  markPublished(ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      const row = this.#rows.get(id);
      if (!row || !this.#pending.delete(row) || !this.#firsts.delete(row)) continue;
      let { next } = row;
      while (next && !this.#pending.has(next)) next = next.next;
      if (next) this.#firsts.add(next);
      else this.#lasts.delete(orderingUnitOf({ queue: row.queue, ...row.details }) ?? "");
    }
    return Promise.resolve();
  }

  /**
   * Counts a failure and leaves the row pending.
   *
   * @param id The row; an unknown one is ignored.
   * @param error Why.
   */
  markFailed(id: string, error: string): Promise<void> {
    const row = this.#rows.get(id);
    if (row) {
      row.attempts++;
      row.error = error;
      // Behind the others, so that a relay need not read it again before each of them.
      if (this.#firsts.delete(row)) this.#firsts.add(row);
    }
    return Promise.resolve();
  }

  /** Number of pending rows. */
  pendingCount(): number {
    return this.#pending.size;
  }

  /**
   * Returns the number of failures of a row.
   *
   * @param id The row.
   * @returns The count; 0 for an unknown row.
   */
  attemptsOf(id: string): number {
    return this.#rows.get(id)?.attempts ?? 0;
  }

  /**
   * Returns the last error of a row.
   *
   * @param id The row.
   * @returns The error; empty when there is none.
   */
  lastErrorOf(id: string): string {
    return this.#rows.get(id)?.error ?? "";
  }
}
