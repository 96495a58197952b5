/**
 * The interfaces of an outbox store. `Outbox` writes through `OutboxWriterStore`. `OutboxRelay`
 * reads through either `OutboxStore`, the minimal interface of the wire contract (the specification
 * shared by all SDKs), or `LeasingOutboxStore`, which lets several relays share a table.
 *
 * A row is _pending_ until it is published, or _parked_: kept, but no longer tried.
 *
 * @module
 */

/** The parts of a message that a row stores in addition to the body. */
// Headers have their own column, and are never put in the body. Contract: C235.
export interface OutboxDetails {
  /** The message's key, as in the publish options. */
  readonly key?: string | Uint8Array | null;
  /** Transport headers, which are stored and sent separately from the body. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Delay before the first delivery. In a row read from a store, this is the remaining delay. */
  readonly delayMs?: number;
}

/** A row that is waiting to be published. */
// Every record has `id`, `body`, `queue` and `attempts`. Contract: C222.
export interface OutboxRecord extends OutboxDetails {
  /** The row's id, which is not the message's `meta.id`. A store must never reuse an id. */
  readonly id: string;
  /** The encoded envelope, as it was saved. */
  readonly body: string;
  /** Queue to publish to. */
  readonly queue: string;
  /** Number of failed attempts to publish the row. */
  readonly attempts: number;
  /** If set, why the row can never be published. The relay parks such a row. */
  readonly broken?: string;
  /** Time since the row was written. */
  readonly ageMs?: number;
}

/** The INSERT for one message, for the caller to run. */
export interface OutboxStatement {
  /** The message's `meta.id`. */
  readonly id: string;
  /** The statement. Placeholders are `$1`, `$2` and so on for PostgreSQL, and otherwise `?`. */
  readonly sql: string;
  /** The values of its placeholders, in order. */
  readonly params: (string | number | null)[];
  /** The text around the placeholders, for calling a template tag as `tag(strings, ...params)`. */
  readonly strings: TemplateStringsArray;
}

/** The part of a store that `Outbox` needs in order to write messages. */
export interface OutboxWriterStore {
  /**
   * Saves one encoded envelope, within the transaction that the caller has opened.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @param transaction The caller's transaction.
   * @returns The row's id.
   */
  // Every store has `save(encoded, queue)`. Contract: C221.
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
   * Reserves a row for a message that is not ready yet, in case the transaction ends first.
   *
   * @param transaction The caller's transaction.
   * @param queue The message's queue.
   * @param details The message's key. Later rows with that key must not overtake the reserved row.
   * @returns The value to pass to `save` instead of the transaction, or undefined if the
   *   transaction can wait for the message.
   */
  reserveRow?(
    transaction: unknown,
    queue: string,
    details: OutboxDetails,
  ): OutboxReservation | undefined;
  /**
   * Returns the pending and parked rows of a queue and key, oldest first. Jobs need it.
   *
   * @internal
   */
  rowsOfKey?(queue: string, key: string): Promise<readonly RowOfKey[]>;
  /**
   * Yields every row in pages, including parked and published ones. An erasure needs it.
   *
   * @internal
   */
  allRows?(): AsyncIterable<readonly ListedRow[]> | Iterable<readonly ListedRow[]>;
  /**
   * Deletes rows in any state, except those that a relay has leased, and returns their number.
   *
   * @internal
   */
  deleteUnclaimed?(ids: readonly string[]): Promise<number>;
}

/**
 * A row that `allRows` has found. `isClaimed` is true while a relay has leased it.
 *
 * @internal
 */
export type ListedRow = OutboxRecord & { readonly isClaimed: boolean };

/**
 * A row that `rowsOfKey` has found. `lastError` is `""` if the row has not failed.
 *
 * @internal
 */
export type RowOfKey = Pick<OutboxDetails, "headers"> & {
  readonly lastError: string;
  readonly isParked?: boolean;
};

/** A reserved row in a transaction. If the transaction is rolled back, `save` writes nothing. */
export interface OutboxReservation {
  /** True if the row was saved after its transaction was committed. */
  readonly late: boolean;
  /** Releases the reservation, unless a row was saved in it. */
  end(): Promise<void>;
}

/**
 * The minimal store interface, as the wire contract defines it. It has no leases, so run a single
 * relay, because several would publish the same rows. If the store locks rows, its locks must
 * expire. `InMemoryOutboxStore` is an example.
 *
 * Ids must never repeat, even after a failover, because the relay marks rows as published by id. A
 * promoted replica that was behind can give the same ids to new rows, which are then never sent.
 *
 * Rows stay parked only until a restart, and the relay emits no `outboxBacklog`. A claim reads at
 * most 100,000 waiting rows. Batches have no strict byte limit, so lower `batchSize` for large
 * rows.
 */
// A store saves, fetches and marks rows. Contract: C221–C226.
export interface OutboxStore extends OutboxWriterStore {
  /**
   * Returns pending rows, oldest first. The store should lock or claim them.
   *
   * @param limit Maximum number of rows.
   * @param options With `firstOfKey`, the store may omit rows that have an older pending row with
   *   the same queue and key.
   */
  // Oldest first, and preferably claimed. Contract: C225.
  fetchUnpublished(
    limit: number,
    options?: { readonly firstOfKey?: boolean },
  ): Promise<readonly OutboxRecord[]>;
  /** Marks rows as published. */
  markPublished(ids: string[]): Promise<unknown>;
  /** Counts a failure of a row and leaves it pending. */
  // Increments the attempts and stores the error. Contract: C226.
  markFailed(id: string, error: string): Promise<unknown>;
}

/** Rows that a relay owns until its lease expires. */
export interface OutboxClaim {
  /** Identifies the claim, so that a late update cannot change the rows of another relay. */
  readonly token: string;
  /** The rows, oldest first. */
  readonly records: readonly OutboxRecord[];
  /** True if the claim is empty only because the search is unfinished. Claim again to resume it. */
  readonly more?: boolean;
  /** True if a byte limit cut the claim short of its row limit, so more rows may be due. */
  readonly isCut?: boolean;
}

/** A row that was not published. */
export interface OutboxFailure {
  /** The row's id. */
  readonly id: string;
  /** The reason, without a stack or secrets. It is `""` if the row only has to wait. */
  // Only the error's name and message are stored. Contract: C226.
  readonly error: string;
  /** True if the failure counts as an attempt. A broker outage does not. */
  readonly counted: boolean;
  /** Delay until the row may be claimed again, or null to park the row. */
  readonly retryInMs: number | null;
}

/** Counts of the rows that have not been published. */
export interface OutboxBacklog {
  /** Number of rows that are waiting to be published. */
  readonly pending: number;
  /** Number of rows that relays have given up on. */
  readonly parked: number;
  /** Age of the oldest pending row, or 0 if there is none. */
  readonly oldestMs: number;
}

/** A store that leases rows to relays, so that several can run concurrently. */
export interface LeasingOutboxStore extends OutboxWriterStore {
  /** Name of the table, for events. */
  readonly table: string;
  /**
   * Claims pending rows, oldest first. Among rows with the same queue and key, only the oldest may
   * be claimed, so that at most one is in flight. The store should return fewer rows if they are
   * large.
   *
   * @param limit Maximum number of rows.
   * @param leaseMs How long no other relay may claim the rows, by the database's clock.
   * @param quick True if another claim follows soon. The store may then skip rows that it found
   *   blocked earlier.
   */
  claim(limit: number, leaseMs: number, quick?: boolean): Promise<OutboxClaim>;
  /** Does `published` and then `claim` in one statement. Omit it if that would be no faster. */
  markAndClaim?(
    ids: readonly string[],
    limit: number,
    leaseMs: number,
    quick?: boolean,
  ): Promise<OutboxClaim>;
  /**
   * Marks rows as published. The relay retries a failed mark, so an id must never come to mean
   * another row, even after a database failover. The SQL stores guard against that: they do not
   * mark a row that has lost their claim's token, so a row that another relay has taken over can be
   * sent twice.
   */
  published(ids: readonly string[]): Promise<void>;
  /** Records the failures of rows that still belong to the claim. */
  failed(token: string, failures: readonly OutboxFailure[]): Promise<void>;
  /** Releases, unchanged, the rows that still belong to the claim. */
  release(token: string, ids: readonly string[]): Promise<void>;
  /** Counts the backlog. Without this method, the relay does not emit `outboxBacklog`. */
  backlog?(): Promise<OutboxBacklog>;
  /** Deletes one chunk of published rows past their retention. Returns true if more may be left. */
  purge?(): Promise<boolean>;
  /**
   * Calls `wake` whenever rows may have been written. Absent if the database has no notifications.
   *
   * @param wake Called as soon as listening starts, and any number of times after that.
   * @param signal Stops listening.
   * @returns Resolves when listening stops, because of the signal or a lost connection.
   */
  listen?(wake: () => void, signal: AbortSignal): Promise<void>;
}
