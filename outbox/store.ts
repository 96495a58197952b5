/**
 * The stores of an outbox: the small interface of the contract, and the one of a store that leases rows.
 *
 * @module
 */

/** The parts of a message that a row stores besides the body. */
// Contract: C235.
export interface OutboxDetails {
  /** Key, as in the publish options. */
  readonly key?: string | Uint8Array | null;
  /** Headers beside the body. */
  readonly headers?: Readonly<Record<string, string>>;
  /**
   * Delay before the first delivery, in milliseconds. In a row that was read, it is the remaining
   * delay.
   */
  readonly delayMs?: number;
}

/** A row that is to be published. */
// Contract: C222.
export interface OutboxRecord extends OutboxDetails {
  /** Id of the row, which is not `meta.id`. */
  readonly id: string;
  /** The encoded envelope, as it was saved. */
  readonly body: string;
  /** Queue to publish to. */
  readonly queue: string;
  /** Count of its failed publishes. */
  readonly attempts: number;
  /** The reason why the row can never be published. Such a row is parked. */
  readonly broken?: string;
  /** Age of the row, in milliseconds. */
  readonly ageMs?: number;
}

/** The INSERT of one message, which has not run. */
export interface OutboxStatement {
  /** `meta.id` of the message. */
  readonly id: string;
  /** The statement, with `$1`, `$2` and so on for PostgreSQL, and otherwise `?`. */
  readonly sql: string;
  /** The values of its placeholders, in order. */
  readonly params: (string | number | null)[];
  /** The texts around the placeholders, to call a template tag as `tag(strings, ...params)`. */
  readonly strings: TemplateStringsArray;
}

/** The part of a store that the writer needs. */
export interface OutboxWriterStore {
  /**
   * Saves one encoded envelope, within the transaction that the caller has opened.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @param transaction The caller's transaction.
   * @returns Id of the row.
   */
  // Contract: C221.
  save(
    encoded: string,
    queue: string,
    details?: OutboxDetails,
    transaction?: unknown,
  ): Promise<string>;
  /**
   * Returns the INSERT of one encoded envelope, without running it.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @returns The statement and its values.
   */
  statementOfRow?(
    encoded: string,
    queue: string,
    details: OutboxDetails,
  ): Omit<OutboxStatement, "id">;
  /**
   * Reserves a row whose message is not ready yet, for a transaction that may end before it is.
   *
   * @param transaction The caller's transaction.
   * @param queue Queue of the message.
   * @param details Its key; later rows of the key must not overtake the place.
   * @returns The value to pass to `save` instead of the transaction; undefined if the transaction
   *   waits.
   */
  reserveRow?(
    transaction: unknown,
    queue: string,
    details: OutboxDetails,
  ): OutboxReservation | undefined;
}

/** A reserved row in a transaction. If the transaction is rolled back, `save` writes nothing. */
export interface OutboxReservation {
  /** True if the row was saved after its transaction was committed. */
  readonly late: boolean;
  /** Releases the reservation, unless a row was saved in it. */
  end(): Promise<void>;
}

/** The store interface of the contract. */
// Contract: C221–C226.
export interface OutboxStore extends OutboxWriterStore {
  /**
   * Returns pending rows, the oldest first; it should lock or claim them.
   *
   * @param limit Maximum number of rows.
   * @param options With `firstOfKey`, the store may leave out rows behind a pending row of their queue and key.
   */
  // Contract: C225.
  fetchUnpublished(
    limit: number,
    options?: { readonly firstOfKey?: boolean },
  ): Promise<readonly OutboxRecord[]>;
  /** Marks rows as published. */
  markPublished(ids: string[]): Promise<unknown>;
  /** Counts a failure of a row and leaves it pending. */
  // Contract: C226.
  markFailed(id: string, error: string): Promise<unknown>;
}

/** Rows that a relay owns until its lease ends. */
export interface OutboxClaim {
  /** Identifies the claim, so that a late update cannot change the rows of another relay. */
  readonly token: string;
  /** The rows, the oldest first. */
  readonly records: readonly OutboxRecord[];
  /** True if it has no rows because the search is not over; the next claim continues it. */
  readonly more?: boolean;
  /** True if a bound in bytes has ended it before its limit, so that further rows may be due. */
  readonly isCut?: boolean;
}

/** A row that was not published. */
export interface OutboxFailure {
  /** Id of the row. */
  readonly id: string;
  /** The reason, without a stack or secrets. */
  // Contract: C226.
  readonly error: string;
  /** True when the failure counts. An outage does not. */
  readonly counted: boolean;
  /** Delay until the row may be claimed again, in milliseconds; null parks it. */
  readonly retryInMs: number | null;
}

/** The backlog of a store. */
export interface OutboxBacklog {
  /** Rows that wait to be published. */
  readonly pending: number;
  /** Rows that are not tried any more. */
  readonly parked: number;
  /** Age of the oldest pending row, in milliseconds; 0 when there is none. */
  readonly oldestMs: number;
}

/** A store that leases rows to relays, so that several can run concurrently. */
export interface LeasingOutboxStore extends OutboxWriterStore {
  /** Name of the table, for events. */
  readonly table: string;
  /**
   * Claims pending rows, the oldest first. Of rows with the same queue and key only the oldest may be claimed,
   * so that at most one is in flight. It should return fewer rows when they are large.
   *
   * @param limit Maximum number of rows.
   * @param leaseMs Time for which no other relay may claim them, in milliseconds by the database's clock.
   * @param quick True if another claim follows soon, so the store may leave out rows that it found blocked before.
   */
  claim(limit: number, leaseMs: number, quick?: boolean): Promise<OutboxClaim>;
  /** As `published` and then `claim`, in one statement; absent where it would be no faster. */
  markAndClaim?(
    ids: readonly string[],
    limit: number,
    leaseMs: number,
    quick?: boolean,
  ): Promise<OutboxClaim>;
  /** Marks rows as published, also those that another relay has claimed. */
  published(ids: readonly string[]): Promise<void>;
  /** Records the failures of rows, if the claim still has them. */
  failed(token: string, failures: readonly OutboxFailure[]): Promise<void>;
  /** Releases rows unchanged, if the claim still has them. */
  release(token: string, ids: readonly string[]): Promise<void>;
  /** Counts the rows; without it the relay emits no `outboxBacklog`. */
  backlog?(): Promise<OutboxBacklog>;
  /** Deletes one chunk of the published rows that were kept long enough; returns true if more may be left. */
  purge?(): Promise<boolean>;
  /**
   * Calls back whenever rows may have been written; absent if the database has no notifications.
   *
   * @param wake Called at once and more than once.
   * @param signal Stops listening.
   * @returns Resolves when it stops listening, because of the signal or because the connection was lost.
   */
  listen?(wake: () => void, signal: AbortSignal): Promise<void>;
}
