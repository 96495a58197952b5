/**
 * An in-memory outbox store for tests and demos. It has no transactions.
 *
 * Row ids are `ob-1`, `ob-2` and so on. Contract: C233.
 *
 * @module
 */

import { JOB_ROW_QUEUE } from "../internal/util/job_row_queue.ts";
import { orderingUnitOf } from "./rows.ts";
import type { ListedRow, OutboxDetails, OutboxRecord, OutboxStore, RowOfKey } from "./store.ts";

interface Row {
  readonly id: string;
  /** Undefined once the row is deleted. The row itself stays, so that its id is not used again. */
  body: string | undefined;
  readonly queue: string;
  details: OutboxDetails;
  attempts: number;
  error: string;
  /** The next row with the same queue and key. */
  next?: Row;
}

/** An outbox store that keeps its rows in memory, for tests and demos. */
export class InMemoryOutboxStore implements OutboxStore {
  readonly #rowsById: Map<string, Row> = new Map();
  readonly #pendingRows: Set<Row> = new Set();
  /**
   * The rows that `firstOfKey` returns: pending rows with no older pending row of the same queue
   * and key. A row is added at the end when it becomes unblocked, and again when it fails.
   *
   * Jobs' rows are all here, oldest first, because only the relay knows which of them are parked.
   */
  readonly #unblockedRows: Set<Row> = new Set();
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
    const id = `ob-${this.#rowsById.size + 1}`;
    const row: Row = { id, body: encoded, queue, details, attempts: 0, error: "" };
    this.#rowsById.set(id, row);
    this.#pendingRows.add(row);
    const orderingKey = queue === JOB_ROW_QUEUE ? undefined : orderingUnitOf({ queue, ...details });
    const previousRow = orderingKey === undefined ? undefined : this.#newestByKey.get(orderingKey);
    if (previousRow === undefined) this.#unblockedRows.add(row);
    else previousRow.next = row;
    if (orderingKey !== undefined) this.#newestByKey.set(orderingKey, row);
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
    const rows = options.firstOfKey ? this.#unblockedRows : this.#pendingRows;
    for (const { id, body, queue, attempts, details } of rows) {
      if (records.length >= limit) break;
      records.push({ id, body: body!, queue, attempts, ...details });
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
      const row = this.#rowsById.get(id);
      if (!row || !this.#pendingRows.has(row)) continue;
      this.#pendingRows.delete(row);
      const wasUnblocked = this.#unblockedRows.delete(row);
      if (!wasUnblocked) continue;
      // The row was the oldest of its key, so unblock the next row that is still pending.
      let { next } = row;
      while (next && !this.#pendingRows.has(next)) next = next.next;
      if (next) this.#unblockedRows.add(next);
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
    const row = this.#rowsById.get(id);
    if (row) {
      row.attempts++;
      row.error = error;
      // Move the row to the end, so that a relay need not reread it ahead of all the other rows.
      const mayMove = row.queue !== JOB_ROW_QUEUE;
      if (mayMove && this.#unblockedRows.delete(row)) this.#unblockedRows.add(row);
    }
    return Promise.resolve();
  }

  /** @internal */
  rowsOfKey(queue: string, key: string): Promise<readonly RowOfKey[]> {
    const rows = [...this.#pendingRows].filter((row) =>
      row.queue === queue && row.details.key === key
    );
    return Promise.resolve(rows.map(({ details, error }) => ({ ...details, lastError: error })));
  }

  /** @internal */
  allRows(): Iterable<readonly ListedRow[]> {
    const rows = [...this.#rowsById.values()].flatMap(({ id, body, queue, attempts, details }) =>
      body === undefined ? [] : [{ id, body, queue, attempts, ...details, isClaimed: false }]
    );
    return [rows];
  }

  /** @internal */
  async deleteUnclaimed(ids: readonly string[]): Promise<number> {
    const rows = ids.flatMap((id) => this.#rowsById.get(id) ?? [])
      .filter(({ body }) => body !== undefined);
    await this.markPublished(ids);
    for (const row of rows) Object.assign(row, { body: undefined, details: {}, error: "" });
    return rows.length;
  }

  /** Returns the number of pending rows. */
  pendingCount(): number {
    return this.#pendingRows.size;
  }

  /**
   * Returns the number of failures of a row.
   *
   * @param id The row id.
   * @returns The count, or 0 for an unknown row.
   */
  attemptsOf(id: string): number {
    return this.#rowsById.get(id)?.attempts ?? 0;
  }

  /**
   * Returns the last error of a row.
   *
   * @param id The row id.
   * @returns The error, or `""` if there is none.
   */
  lastErrorOf(id: string): string {
    return this.#rowsById.get(id)?.error ?? "";
  }
}
