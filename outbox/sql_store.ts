/**
 * The outbox store for PostgreSQL, MySQL and SQLite. `Outbox` writes rows through it, and
 * `OutboxRelay` _claims_ them (leases them for a time) and records the results.
 *
 * A row starts as `pending`. Once it is published, it is deleted, or kept as `published` for
 * `keepPublishedMs`. If the relay gives up on a row, it stays `parked` until `unpark` or `discard`.
 * `sweep.ts` decides where a claim searches, and `claims.ts` has the SQL for it.
 *
 * @module
 */

import { systemClock } from "../core/clock.ts";
import { uuid } from "../core/uuid.ts";
import { BabelQueueError } from "../core/errors.ts";
import {
  checkOptions,
  duration,
  flag,
  integer,
  refuseOption,
  text,
} from "../internal/util/option_checks.ts";
import { withConflictRetries } from "../internal/sql/conflicts.ts";
import { type MigrationAdvice, withMigrationAdvice } from "../internal/sql/missing_table.ts";
import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "../internal/sql/mod.ts";
import { queryStoreRows } from "../internal/sql/names.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { batchClientRunner } from "./http_clients.ts";
import { Claims } from "./claims.ts";
import { isHiddenUntilCommit, type Listen, toRunner, toTransactionRunner } from "./clients.ts";
import { toColumns, toErrorColumn, toRecord } from "./columns.ts";
import {
  buildRowValues,
  formatStatement,
  insertInto,
  withNotify,
  WRITTEN_COLUMNS,
} from "./insert.ts";
import { deleteUnclaimedRows, listRows } from "./erasing.ts";
import { RecentClaims } from "./recent_claims.ts";
import { mayBeSynchronous, Reservation } from "./reservation.ts";
import { migrate, type OutboxTableOptions, resolveTableName, type TableName } from "./schema.ts";
import {
  type ChangePrefixes,
  changePrefixes,
  type Dialect,
  DIALECTS,
  firstRows,
  recordColumns,
  wholeMs,
} from "./statements.ts";
import { announceWrite, WAKE_INTERVAL_MS } from "./waker.ts";
import { Sweep, totalBodyBytes } from "./sweep.ts";
import type {
  LeasingOutboxStore,
  ListedRow,
  OutboxBacklog,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
  OutboxReservation,
  OutboxStatement,
  RowOfKey,
} from "./store.ts";

/** Options of a SQL outbox store. */
export interface SqlOutboxOptions extends OutboxTableOptions {
  /**
   * How long published rows are kept. 0 deletes them immediately. On PostgreSQL and SQLite, the
   * table then needs an index on its parked rows, or each count of the backlog reads the whole
   * table. `migrate()` adds that index only when it creates the table, and `outboxSchema` omits it.
   *
   * @default {0}
   */
  readonly keepPublishedMs?: number;
  /**
   * If true, a parked row blocks later rows with the same key, to keep their order. A job's row
   * never does.
   *
   * @default {true}
   */
  readonly parkedStopsKey?: boolean;
  /**
   * If true, a write on PostgreSQL wakes the relays with `NOTIFY`. Concurrent writes share a
   * notification, so a row can wait for the next poll if its transaction began within 100 ms of
   * another that writes to the outbox.
   *
   * To be woken, the relay's store needs the database client itself, not a runner or an executor. A
   * `pg` pool must allow more than one connection. A relay on Neon's HTTP client only polls.
   *
   * @default {true}
   */
  readonly notify?: boolean;
}

const OPTION_CHECKS = {
  table: text,
  schema: text,
  keepPublishedMs: duration(0),
  parkedStopsKey: flag,
  notify: flag,
};

/** Maximum number of rows per statement in `purge`, `unpark` and `discard`. */
const CHUNK_ROWS = 1_000;

/**
 * An outbox store in a SQL table. Create it with {@linkcode postgresStore}, {@linkcode mysqlStore}
 * or {@linkcode sqliteStore}.
 */
export class SqlOutboxStore implements LeasingOutboxStore {
  /** Name of the table. */
  readonly table: string;
  /** Calls `wake` after a write. Absent if notifications are unsupported or turned off. */
  readonly listen?: (wake: () => void, signal: AbortSignal) => Promise<void>;
  readonly #dialectName: SqlDialect;
  readonly #dialect: Dialect;
  readonly #tableName: TableName;
  readonly #migrationAdvice: MigrationAdvice;
  readonly #prefixes: ChangePrefixes;
  /** Undefined for a store that only writes, since each write is given its own transaction. */
  readonly #runner: SqlRunner | undefined;
  readonly #retentionMs: number;
  readonly #isNotifyEnabled: boolean;
  readonly #parkedStopsKey: boolean;
  /** Remembers where in the table the next claim should search. */
  readonly #sweep: Sweep = new Sweep();
  readonly #recentClaims: RecentClaims = new RecentClaims();
  #cachedClaims: Claims | undefined;
  /** Id of the last row that `purge` has read, or `"0"` to start from the oldest row. */
  #purgeCursor = "0";
  #lastNotifyMs = -Infinity;
  /**
   * Row limit of the next claim. It is lowered after a batch of large rows, because MySQL and
   * SQLite must read each candidate's body to get its size.
   */
  #maxRows = Infinity;

  /**
   * Creates a store. Prefer `postgresStore`, `mysqlStore` or `sqliteStore`.
   *
   * @param kind The kind of database.
   * @param runner Runs the relay's statements. A store that only writes needs none.
   * @param listen Listens on a PostgreSQL channel, if the client supports that.
   * @param options Table name, retention, ordering and notifications.
   * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
   */
  constructor(
    kind: SqlDialect,
    runner: SqlRunner | undefined,
    listen: Listen | undefined,
    options: SqlOutboxOptions = {},
  ) {
    const { keepPublishedMs = 0, parkedStopsKey = true, notify = true } = checkOptions(
      options,
      OPTION_CHECKS,
    );
    if (runner !== undefined && runner.dialect !== kind) {
      refuseOption("client", runner.dialect, `a client of ${kind}`);
    }
    this.#dialectName = kind;
    this.#dialect = DIALECTS[kind];
    this.#tableName = resolveTableName(kind, options);
    this.#migrationAdvice = {
      table: this.#tableName.table,
      call: `migrate(${runner === undefined ? "client" : ""}) on the outbox store`,
    };
    this.#runner = runner;
    this.#retentionMs = keepPublishedMs;
    this.#isNotifyEnabled = notify && kind === "postgres";
    this.#parkedStopsKey = parkedStopsKey;
    this.table = this.#tableName.qualified;
    this.#prefixes = changePrefixes(kind, this.#tableName.quoted);
    if (listen !== undefined && this.#isNotifyEnabled) {
      this.listen = (wake, signal) => listen(this.#channel, wake, signal);
    }
  }

  /** The channel on which a write notifies relays. PostgreSQL allows 63 characters. */
  get #channel(): string {
    return this.#tableName.qualified.replace(".", "_").toLowerCase().slice(0, 63);
  }

  get #claims(): Claims {
    return this.#cachedClaims ??= new Claims(this.#db, this.#tableName, this.#parkedStopsKey);
  }

  /** The runner, with retries after a deadlock or a serialization failure. */
  get #db(): SqlRunner {
    return this.#withAdvice(withConflictRetries(this.#requiredRunner));
  }

  #withAdvice(runner: SqlRunner): SqlRunner {
    return withMigrationAdvice(runner, this.#migrationAdvice);
  }

  get #requiredRunner(): SqlRunner {
    if (this.#runner !== undefined) return this.#runner;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot read the outbox '${this.table}': the store was created without a database client, ` +
        "so it can only write",
    );
  }

  /**
   * Creates the table, or adds the missing columns and indexes to another SDK's table. If nothing
   * is missing, it does not lock the table and does not need to own it. The relay also publishes
   * the rows that the other SDK writes.
   *
   * @param client The client that runs the migration. Defaults to the store's own client.
   */
  async migrate(client?: unknown): Promise<void> {
    const runner = client === undefined
      ? withConflictRetries(this.#requiredRunner)
      : batchClientRunner(this.#dialectName, client) ?? toRunner(this.#dialectName, client);
    await migrate(runner, this.#tableName);
  }

  /**
   * Writes one row into the caller's transaction, and wakes the relays that run on this store.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @param transaction The client's open transaction, or a runner that wraps it.
   * @returns The row's id.
   * @throws {BabelQueueError} `invalid_option` when the transaction is a pool, or is not a client
   *   of this database.
   */
  async save(
    encoded: string,
    queue: string,
    details: OutboxDetails = {},
    transaction?: unknown,
  ): Promise<string> {
    const target = transaction instanceof Reservation
      ? transaction
      : this.#withAdvice(toTransactionRunner(this.#dialectName, transaction));
    const { expressions, values } = buildRowValues(this.#dialectName, encoded, queue, details);
    if (target instanceof Reservation) {
      return await target.fill(WRITTEN_COLUMNS, expressions, values);
    }
    const id = await this.#insert(target, insertInto(this.#tableName.quoted, expressions), values);
    if (isHiddenUntilCommit(transaction, this.#runner)) announceWrite(this, id);
    return id;
  }

  /** Runs the INSERT of one row, and returns the row's id. */
  async #insert(target: SqlRunner, insert: string, values: readonly SqlValue[]): Promise<string> {
    if (this.#dialectName === "mysql") {
      await target.execute(insert, values);
      return String((await queryStoreRows(target, "SELECT LAST_INSERT_ID() AS id"))[0]?.["id"]);
    }
    // Throttle NOTIFY, because PostgreSQL commits that include one wait for each other.
    const nowMs = systemClock.elapsed();
    const shouldNotify = this.#isNotifyEnabled && nowMs - this.#lastNotifyMs >= WAKE_INTERVAL_MS;
    if (shouldNotify) this.#lastNotifyMs = nowMs;
    const sql = shouldNotify
      ? withNotify(insert, this.#channel)
      : `${insert} RETURNING ${this.#dialect.id} AS id`;
    return String((await queryStoreRows(target, sql, values))[0]?.["id"]);
  }

  /**
   * Returns the INSERT for one row without running it. Called by `Outbox`.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @returns The statement and its values.
   */
  statementOfRow(
    encoded: string,
    queue: string,
    details: OutboxDetails,
  ): Omit<OutboxStatement, "id"> {
    const { expressions, values } = buildRowValues(this.#dialectName, encoded, queue, details);
    const insert = insertInto(this.#tableName.quoted, expressions);
    // The store cannot know when the statement will run, so `WAKE_INTERVAL_MS` does not apply.
    const sql = this.#isNotifyEnabled ? withNotify(insert, this.#channel) : insert;
    return { ...formatStatement(this.#dialectName, sql), params: values };
  }

  /**
   * Reserves a row in a SQLite transaction that may be synchronous. Called by `Outbox`.
   *
   * @param transaction The client's open transaction, or a runner that wraps it.
   * @param queue The message's queue.
   * @param details The message's key. The reserved row blocks that key as a parked row does.
   * @returns The value to pass to `save` instead of the transaction, or undefined if the
   *   transaction can wait for the message.
   * @throws {BabelQueueError} `invalid_option` when the transaction is not a client of this
   *   database.
   */
  reserveRow(
    transaction: unknown,
    queue: string,
    details: OutboxDetails,
  ): OutboxReservation | undefined {
    if (this.#dialectName !== "sqlite" || !mayBeSynchronous(transaction)) return undefined;
    const { key } = toColumns(queue, details);
    const runner = this.#withAdvice(toRunner(this.#dialectName, transaction));
    return new Reservation(runner, transaction, this.#tableName.quoted, [queue, key]);
  }

  /** @internal */
  async rowsOfKey(queue: string, key: string): Promise<readonly RowOfKey[]> {
    return await this.#claims.rowsOfKey(queue, key);
  }

  /** @internal */
  allRows(): AsyncIterable<readonly ListedRow[]> {
    return listRows(this.#db, this.#tableName.quoted);
  }

  /** @internal */
  async deleteUnclaimed(ids: readonly string[]): Promise<number> {
    const count = await deleteUnclaimedRows(this.#db, this.#tableName.quoted, ids);
    // A deleted row may have blocked later rows with its key.
    this.#sweep.rewind();
    return count;
  }

  /**
   * Claims pending rows. It stops adding rows once their bodies reach 4 MiB.
   *
   * @param limit Maximum number of rows.
   * @param leaseMs How long no other relay may claim the rows.
   * @param quick If true, rows that were blocked earlier may be left for a later claim.
   * @returns The rows, oldest first.
   */
  claim(limit: number, leaseMs: number, quick: boolean = false): Promise<OutboxClaim> {
    return this.markAndClaim([], limit, leaseMs, quick);
  }

  /**
   * Marks rows as published and claims the next rows. On PostgreSQL, one statement does both.
   *
   * @param ids Ids of the published rows.
   * @param limit Maximum number of rows to claim.
   * @param leaseMs How long no other relay may claim the rows.
   * @param quick If true, rows that were blocked earlier may be left for a later claim.
   * @returns The rows, oldest first.
   */
  async markAndClaim(
    ids: readonly string[],
    limit: number,
    leaseMs: number,
    quick: boolean = false,
  ): Promise<OutboxClaim> {
    integer(1)("limit", limit);
    const token = uuid();
    // PostgreSQL marks the rows inside the claim statement. Other databases mark them first.
    const markSql = this.#dialectName === "postgres" && ids.length > 0
      ? this.#markPublishedSql(ids)
      : undefined;
    if (markSql === undefined) await this.published(ids);
    else this.#sweep.onRowsFinished(ids);
    const rowLimit = Math.min(limit, this.#maxRows);
    const queries = this.#claims.queriesFor({ token, limit: rowLimit, leaseMs, markSql });
    const claimedRows = await this.#sweep.claimNext(rowLimit, quick, queries);
    if (claimedRows === undefined) return { token, records: [], more: true };
    this.#recentClaims.add(token, claimedRows.map(({ id }) => id));
    const isAtByteLimit = totalBodyBytes(claimedRows) >= MAX_BATCH_BYTES;
    this.#maxRows = isAtByteLimit ? 2 * claimedRows.length : Infinity;
    const isCut = claimedRows.length < limit && (isAtByteLimit || claimedRows.length === rowLimit);
    return { token, records: claimedRows.map(({ record }) => record), ...(isCut && { isCut }) };
  }

  /**
   * Deletes published rows, or marks them as published if `keepPublishedMs` is set. A row that a
   * relay passes, or that this store has recently claimed, is changed only while it still belongs
   * to its claim.
   *
   * @param ids The row ids.
   */
  async published(ids: readonly string[]): Promise<void> {
    if (ids.length === 0) return;
    // On SQLite, only a statement restricted to pending rows is sure to avoid a table scan, so try
    // that first. The unrestricted statement covers the rare rows that are in another state.
    const markedCount = this.#dialectName === "sqlite"
      ? await this.#claims.changePending((prefixes) => this.#markPublishedSql(ids, prefixes))
      : 0;
    if (markedCount < ids.length) await this.#db.execute(this.#markPublishedSql(ids));
    this.#sweep.onRowsFinished(ids);
  }

  #markPublishedSql(ids: readonly string[], prefixes: ChangePrefixes = this.#prefixes): string {
    const condition = this.#isRowToMarkSql(ids);
    return this.#retentionMs === 0
      ? `${prefixes.delete} ${condition}`
      : `${prefixes.update} SET status = 'published', published_at = ${this.#dialect.timestampNow}, ` +
        `claimed_by = NULL, claimed_until = NULL WHERE ${condition}`;
  }

  /** Matches rows by id, and those that this store has claimed also by their claim's token. */
  #isRowToMarkSql(ids: readonly string[]): string {
    const { idIn, literal } = this.#dialect;
    const groups = this.#recentClaims.groupByToken(ids);
    if (groups.size === 1 && groups.has(undefined)) return idIn(ids);
    const conditions = [...groups].map(([token, group]) => {
      if (token === undefined) return idIn(group);
      // A second long list of ids would make MySQL scan the table. It is needed only if this claim
      // also has a new row under one of the other ids.
      const hasOtherIds = this.#recentClaims.countIds(token, ids) > group.length;
      return `${hasOtherIds ? `${idIn(group)} AND ` : ""}claimed_by = ${literal(token)}`;
    });
    return `${idIn(ids)} AND (${conditions.join(" OR ")})`;
  }

  /**
   * Records the failures of rows that still belong to the claim.
   *
   * @param token The claim's token.
   * @param failures One failure per row.
   */
  async failed(token: string, failures: readonly OutboxFailure[]): Promise<void> {
    const { now, timestampNow } = this.#dialect;
    const failureGroups = Map.groupBy(
      failures,
      ({ error, counted, retryInMs }) => JSON.stringify([error, counted, retryInMs]),
    );
    for (const group of failureGroups.values()) {
      const { error, counted, retryInMs } = group[0]!;
      const setOutcome = retryInMs === null
        ? "status = 'parked', available_at = NULL"
        : `available_at = ${now} + ${wholeMs(retryInMs)}`;
      const addAttempt = counted ? ", attempts = attempts + 1" : "";
      const errorLiteral = this.#dialect.literal(toErrorColumn(error));
      const ids = group.map(({ id }) => id);
      await this.#updateClaimed(
        token,
        ids,
        `last_error = ${errorLiteral}, failed_at = ${timestampNow}${addAttempt}, ${setOutcome}`,
      );
      if (retryInMs === null) this.#sweep.onRowsFinished(ids);
      else this.#sweep.onRowsReleased(ids, retryInMs);
    }
  }

  /**
   * Releases, unchanged, the rows that still belong to the claim.
   *
   * @param token The claim's token.
   * @param ids The row ids.
   */
  async release(token: string, ids: readonly string[]): Promise<void> {
    if (ids.length === 0) return;
    await this.#updateClaimed(token, ids, "status = status"); // Changes nothing except the lease.
    this.#sweep.onRowsReleased(ids, 0);
  }

  /** Applies `assignments` to the rows that still belong to the claim, and ends their lease. */
  async #updateClaimed(token: string, ids: readonly string[], assignments: string): Promise<void> {
    const { idIn, literal } = this.#dialect;
    await this.#claims.changePending(({ update }) =>
      `${update} SET ${assignments}, claimed_by = NULL, claimed_until = NULL ` +
      `WHERE ${idIn(ids)} AND claimed_by = ${literal(token)}`
    );
    this.#recentClaims.forget(token, ids);
  }

  /**
   * Counts the backlog.
   *
   * @returns The numbers of pending and parked rows, and the age of the oldest pending row.
   */
  async backlog(): Promise<OutboxBacklog> {
    // Count each status separately, because a single condition would not use their partial indexes.
    const countColumns = ["pending", "parked"].map((status) =>
      `(SELECT count(*) FROM ${this.#tableName.quoted} WHERE status = '${status}') AS ${status}`
    );
    const [counts] = await queryStoreRows(this.#db, `SELECT ${countColumns.join(", ")}`);
    const countOf = (status: string): number => Number(counts?.[status] ?? 0);
    const [oldest] = await queryStoreRows(
      this.#db,
      `SELECT ${this.#dialect.age} AS age_ms FROM ${this.#tableName.quoted} WHERE status = 'pending' ORDER BY id LIMIT 1`,
    );
    const oldestMs = Math.max(0, Number(oldest?.["age_ms"] ?? 0));
    return { pending: countOf("pending"), parked: countOf("parked"), oldestMs };
  }

  /**
   * Reads the next 1,000 rows, and deletes those that were published more than `keepPublishedMs`
   * ago. Returns true if more may be left.
   */
  async purge(): Promise<boolean> {
    if (this.#retentionMs === 0) return false;
    const { id, isOlderThan, idIn } = this.#dialect;
    const isExpired = `status = 'published' AND ${
      isOlderThan("published_at", wholeMs(this.#retentionMs))
    }`;
    const isRecent = `NOT (${isOlderThan("created_at", wholeMs(this.#retentionMs))})`;
    const rows = await this.#readChunk(
      `${id} AS row_id, CASE WHEN ${isExpired} THEN 'expired' WHEN ${isRecent} THEN 'young' END AS state`,
      `id > ${this.#purgeCursor}`,
    );
    const ids = rows.filter((row) => row["state"] === "expired").map(readRowId);
    if (ids.length > 0) {
      // The range keeps SQLite from scanning beyond this chunk, whatever its statistics say.
      const range = `id BETWEEN ${ids[0]} AND ${ids.at(-1)}`;
      await this.#db.execute(
        `${this.#prefixes.delete} ${idIn(ids)} AND ${range} AND ${isExpired}`,
      );
    }
    // If every row of a chunk is too recent to have expired, stop: later rows are newer still.
    const hasMore = rows.length === CHUNK_ROWS && rows.some((row) => row["state"] !== "young");
    this.#purgeCursor = hasMore ? readRowId(rows.at(-1)!) : "0";
    return hasMore;
  }

  /** Reads the oldest `CHUNK_ROWS` rows that meet a condition. */
  #readChunk(columns: string, condition: string): Promise<readonly SqlRow[]> {
    const select = "SELECT id, status, created_at, published_at " +
      `FROM ${this.#tableName.quoted} WHERE ${condition}`;
    const chunkSql = firstRows(this.#dialectName, select, CHUNK_ROWS);
    return queryStoreRows(this.#db, `SELECT ${columns} FROM ${chunkSql} ORDER BY id`);
  }

  /**
   * Returns the parked rows.
   *
   * @param limit Maximum number of rows.
   * @returns The rows, oldest first, each with its last error.
   */
  async parked(limit: number = 100): Promise<(OutboxRecord & { readonly lastError: string })[]> {
    const rows = await queryStoreRows(
      this.#db,
      `SELECT ${recordColumns(this.#dialect)}, last_error FROM ${this.#tableName.quoted} o ` +
        "WHERE status = 'parked' ORDER BY o.id LIMIT ?",
      [limit],
    );
    return rows.map((row) => ({ ...toRecord(row), lastError: String(row["last_error"] ?? "") }));
  }

  /**
   * Returns parked rows to the pending state, and resets their attempts.
   *
   * @param ids The row ids. Defaults to all parked rows.
   * @returns The number of rows that were unparked.
   */
  async unpark(ids?: readonly string[]): Promise<number> {
    const updatePrefix =
      `${this.#prefixes.update} SET status = 'pending', attempts = 0, available_at = NULL WHERE`;
    if (ids !== undefined) return await this.#changeParked(updatePrefix, ids);
    for (let count = 0, afterId = "0";;) {
      const rows = await this.#readChunk(
        `${this.#dialect.id} AS row_id`,
        `status = 'parked' AND id > ${afterId}`,
      );
      count += await this.#changeParked(updatePrefix, rows.map(readRowId));
      if (rows.length < CHUNK_ROWS) return count;
      afterId = readRowId(rows.at(-1)!);
    }
  }

  /**
   * Deletes parked rows, so that their messages are never published.
   *
   * @param ids The row ids.
   * @returns The number of rows that were deleted.
   */
  async discard(ids: readonly string[]): Promise<number> {
    if (!Array.isArray(ids)) refuseOption("ids", ids, "an array");
    return await this.#changeParked(this.#prefixes.delete, ids);
  }

  async #changeParked(statementPrefix: string, ids: readonly string[]): Promise<number> {
    // Do not retry conflicts on MySQL. If the caller has begun a transaction, a deadlock rolls it
    // back, and the retried statement would then be committed on its own.
    const db = this.#dialectName === "mysql" ? this.#withAdvice(this.#requiredRunner) : this.#db;
    let count = 0;
    for (let offset = 0; offset < ids.length; offset += CHUNK_ROWS) {
      const inChunk = this.#dialect.idIn(ids.slice(offset, offset + CHUNK_ROWS));
      count += await db.execute(`${statementPrefix} ${inChunk} AND status = 'parked'`);
      this.#sweep.rewind();
    }
    return count;
  }
}

function readRowId(row: SqlRow): string {
  return String(row["row_id"]);
}
