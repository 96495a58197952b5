/**
 * A store in memory, for tests and demos: it has no transactions. Contract: C233.
 *
 * @module
 */

import type { OutboxDetails, OutboxRecord, OutboxStore } from "./store.ts";

interface Row {
  readonly body: string;
  readonly queue: string;
  readonly details: OutboxDetails;
  attempts: number;
  published: boolean;
  error: string;
}

/** A store in memory, with the ids and the helpers that the other SDKs' have. */
export class InMemoryOutboxStore implements OutboxStore {
  readonly #rows: Map<string, Row> = new Map();

  /**
   * Keeps an encoded envelope.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @returns `ob-1`, `ob-2`, …
   */
  save(encoded: string, queue: string, details: OutboxDetails = {}): Promise<string> {
    const id = `ob-${this.#rows.size + 1}`;
    this.#rows.set(id, {
      body: encoded,
      queue,
      details,
      attempts: 0,
      published: false,
      error: "",
    });
    return Promise.resolve(id);
  }

  /**
   * Returns the pending rows.
   *
   * @param limit Maximum number of rows.
   * @returns The rows, the oldest first.
   */
  fetchUnpublished(limit: number): Promise<readonly OutboxRecord[]> {
    const records: OutboxRecord[] = [];
    for (const [id, { body, queue, attempts, published, details }] of this.#rows) {
      if (records.length >= limit) break;
      if (!published) records.push({ id, body, queue, attempts, ...details });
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
      if (row) row.published = true;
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
    }
    return Promise.resolve();
  }

  /** Count of the rows that wait. */
  pendingCount(): number {
    return [...this.#rows.values()].filter(({ published }) => !published).length;
  }

  /**
   * Count of the failures of a row.
   *
   * @param id The row.
   * @returns The count; 0 for an unknown row.
   */
  attemptsOf(id: string): number {
    return this.#rows.get(id)?.attempts ?? 0;
  }

  /**
   * Why a row failed last.
   *
   * @param id The row.
   * @returns The error; empty when there is none.
   */
  lastErrorOf(id: string): string {
    return this.#rows.get(id)?.error ?? "";
  }
}
