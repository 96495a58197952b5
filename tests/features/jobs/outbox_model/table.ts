/**
 * An outbox table with the transactions and leases of a SQL database, on a fake clock. As in SQL,
 * a row gets its position when it is inserted, and becomes visible when it is committed.
 *
 * @module
 */

import type { Clock } from "@bq/core";
import {
  InMemoryOutboxStore,
  type OutboxClaim,
  type OutboxDetails,
  type OutboxFailure,
} from "@bq/core/outbox";

export interface Row {
  readonly body: string;
  readonly queue: string;
  readonly details: OutboxDetails;
  readonly insertedAtMs: number;
  /** Set from the commit until the deletion. */
  id?: string | undefined;
  /** The token of the claim that last leased the row. */
  token?: string | undefined;
  availableAtMs: number;
  attempts: number;
}

/** A transaction is the list of the rows that it has inserted. It rolls back by never committing. */
export type Transaction = Row[];

export class Table {
  /** Holds the committed rows, and answers the lookups of readers. */
  readonly committed: InMemoryOutboxStore = new InMemoryOutboxStore();
  onClaim: (row: Row) => void = () => {};
  onDelete: (row: Row) => void = () => {};
  readonly #clock: Clock;
  readonly #rows: Row[] = [];
  #claimCount = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  insert(transaction: Transaction, body: string, queue: string, details: OutboxDetails): void {
    const insertedAtMs = this.#clock.now();
    const row = { body, queue, details, insertedAtMs, availableAtMs: 0, attempts: 0 };
    this.#rows.push(row);
    transaction.push(row);
  }

  async commit(transaction: Transaction): Promise<void> {
    await Promise.all(transaction.map(async (row) => {
      row.id = await this.committed.save(row.body, row.queue, row.details);
    }));
  }

  /** Leases the oldest committed row of each key, unless it is leased or in a backoff. */
  claim(limit: number, leaseMs: number): OutboxClaim {
    const nowMs = this.#clock.now();
    const token = `claim ${++this.#claimCount}`;
    const visibleRows = this.#rows.filter(({ id }) => id !== undefined);
    const rows = [...Map.groupBy(visibleRows, ({ details }) => details.key).values()]
      .map(([oldest]) => oldest!)
      .filter(({ availableAtMs }) => availableAtMs <= nowMs)
      .slice(0, limit);
    const records = rows.map((row) => {
      row.token = token;
      row.availableAtMs = nowMs + leaseMs;
      this.onClaim(row);
      const { id, body, queue, attempts, details } = row;
      const ageMs = nowMs - row.insertedAtMs;
      const remainingDelay = details.delayMs && { delayMs: Math.max(0, details.delayMs - ageMs) };
      return { id: id!, body, queue, attempts, ageMs, ...details, ...(remainingDelay || {}) };
    });
    return { token, records };
  }

  delete(ids: readonly string[]): void {
    void this.committed.markPublished(ids);
    for (const row of this.#rows) {
      if (row.id === undefined || !ids.includes(row.id)) continue;
      row.id = undefined;
      this.onDelete(row);
    }
  }

  /** Ends the lease of a row, if the claim still owns it. An operator discards a parked row. */
  release(token: string, { id, counted, retryInMs }: Omit<OutboxFailure, "error">): void {
    const row = this.#rows.find((row) => row.id === id && row.token === token);
    if (row === undefined) return;
    if (retryInMs === null) return this.delete([id]);
    row.token = undefined;
    row.attempts += Number(counted);
    row.availableAtMs = this.#clock.now() + retryInMs;
  }
}
