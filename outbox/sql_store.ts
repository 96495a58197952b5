/**
 * A store in a table of the user's database.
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
import { retryingConflicts } from "../internal/sql/conflicts.ts";
import type { SqlDialect, SqlRow, SqlRunner } from "../internal/sql/mod.ts";
import { storeRows } from "../internal/sql/names.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { batchClientRunner } from "./batch_clients.ts";
import { Claims } from "./claims.ts";
import { type Listen, runnerOf } from "./clients.ts";
import { errorText, toColumns, toRecord } from "./columns.ts";
import { insertInto, newRow, notifying, textsOf, WRITTEN_COLUMNS } from "./insert.ts";
import { mayEndAtOnce, Reservation } from "./reservation.ts";
import { migrate, type OutboxTableOptions, type TableName, tableOf } from "./schema.ts";
import {
  type Changes,
  changesOf,
  columnsOf,
  type Dialect,
  DIALECTS,
  firstRows,
  ms,
} from "./statements.ts";
import { WAKE_INTERVAL_MS } from "./waker.ts";
import { bytesOf, Sweep } from "./sweep.ts";
import type {
  LeasingOutboxStore,
  OutboxBacklog,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
  OutboxReservation,
  OutboxStatement,
} from "./store.ts";

/** Options of a store in a database. */
export interface SqlOutboxOptions extends OutboxTableOptions {
  /**
   * Time for which published rows are kept, in milliseconds; 0 deletes them at once.
   *
   * @default {0}
   */
  readonly keepPublishedMs?: number;
  /**
   * If true, a parked row blocks later rows with the same key, to keep their order.
   *
   * @default {true}
   */
  readonly parkedStopsKey?: boolean;
  /**
   * If true, a write wakes the relays, on PostgreSQL. A store notifies at most every 10 ms,
   * and in each result of `outbox.statement`.
   *
   * @default {true}
   */
  readonly notify?: boolean;
}

const CHECKS = {
  table: text,
  schema: text,
  keepPublishedMs: duration(0),
  parkedStopsKey: flag,
  notify: flag,
};

/** Rows that one statement of the housekeeping reads or changes. */
const STEP_ROWS = 1_000;

/** A store in a table; made by {@linkcode postgresStore}, {@linkcode mysqlStore} and {@linkcode sqliteStore}. */
export class SqlOutboxStore implements LeasingOutboxStore {
  /** Name of the table. */
  readonly table: string;
  /** Calls back after a write; absent where the client or the database cannot. */
  readonly listen?: (wake: () => void, signal: AbortSignal) => Promise<void>;
  readonly #kind: SqlDialect;
  readonly #dialect: Dialect;
  readonly #name: TableName;
  readonly #change: Changes;
  readonly #runner: SqlRunner | undefined;
  readonly #keepMs: number;
  readonly #notify: boolean;
  readonly #parkedStopsKey: boolean;
  readonly #sweep: Sweep = new Sweep();
  #madeClaims: Claims | undefined;
  /** Id of the last row that the purge has read. */
  #purgedTo = "0";
  #notifiedAtMs = -Infinity;
  /** Most candidates of the next claim. MySQL and SQLite read a body to measure it, so large rows lower this. */
  #maxRows = Infinity;

  /**
   * Creates a store; use the function of the database instead.
   *
   * @param kind The database.
   * @param runner Runs the relay's statements; a store that only writes needs none.
   * @param listen Listens to a channel of PostgreSQL, where the client can.
   * @param options Table, retention, order.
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
      CHECKS,
    );
    if (runner !== undefined && runner.dialect !== kind) {
      refuseOption("client", runner.dialect, `a client of ${kind}`);
    }
    this.#kind = kind;
    this.#dialect = DIALECTS[kind];
    this.#name = tableOf(kind, options);
    this.#runner = runner;
    this.#keepMs = keepPublishedMs;
    this.#notify = notify && kind === "postgres";
    this.#parkedStopsKey = parkedStopsKey;
    this.table = this.#name.full;
    this.#change = changesOf(kind, this.#name.quoted);
    if (listen !== undefined && this.#notify) {
      this.listen = (wake, signal) => listen(this.#channel, wake, signal);
    }
  }

  /** Channel on which a write notifies relays; PostgreSQL allows 63 characters. */
  get #channel(): string {
    return this.#name.full.replace(".", "_").toLowerCase().slice(0, 63);
  }

  get #claims(): Claims {
    return this.#madeClaims ??= new Claims(this.#db, this.#name, this.#parkedStopsKey);
  }

  get #db(): SqlRunner {
    return retryingConflicts(this.#client);
  }

  get #client(): SqlRunner {
    if (this.#runner !== undefined) return this.#runner;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot read the outbox '${this.table}': the store was made without a client, so it can only write`,
    );
  }

  /**
   * Creates the table where it is missing, and adds what another SDK's table lacks. If nothing is
   * missing, it takes no lock and needs no ownership.
   *
   * @param client The client for the statements; by default the store's own client.
   */
  async migrate(client?: unknown): Promise<void> {
    const runner = client === undefined
      ? this.#db
      : batchClientRunner(this.#kind, client) ?? runnerOf(this.#kind, client);
    await migrate(runner, this.#name);
  }

  /**
   * Writes one row into the caller's transaction.
   *
   * @param encoded The encoded envelope.
   * @param queue Queue to publish to.
   * @param details Key, headers and delay.
   * @param transaction The client's open transaction, or a runner of it.
   * @returns Id of the row.
   * @throws {BabelQueueError} `invalid_option` when the transaction is not a client of this
   *   database.
   */
  async save(
    encoded: string,
    queue: string,
    details: OutboxDetails = {},
    transaction?: unknown,
  ): Promise<string> {
    const runner = transaction instanceof Reservation
      ? transaction
      : runnerOf(this.#kind, transaction);
    const { expressions, values } = newRow(this.#kind, encoded, queue, details);
    if (runner instanceof Reservation) {
      return await runner.fill(WRITTEN_COLUMNS, expressions, values);
    }
    const insert = insertInto(this.#name.quoted, expressions);
    if (this.#kind === "mysql") {
      await runner.execute(insert, values);
      return String((await storeRows(runner, "SELECT LAST_INSERT_ID() AS id"))[0]?.["id"]);
    }
    const nowMs = systemClock.elapsed();
    const notifies = this.#notify && nowMs - this.#notifiedAtMs >= WAKE_INTERVAL_MS;
    if (notifies) this.#notifiedAtMs = nowMs;
    const sql = notifies
      ? notifying(insert, this.#channel)
      : `${insert} RETURNING ${this.#dialect.id} AS id`;
    return String((await storeRows(runner, sql, values))[0]?.["id"]);
  }

  /**
   * Returns the INSERT of one row, without running it. `Outbox` calls it.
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
    const { expressions, values } = newRow(this.#kind, encoded, queue, details);
    const insert = insertInto(this.#name.quoted, expressions);
    // The store cannot know when a statement runs, so each one notifies.
    const sql = this.#notify ? notifying(insert, this.#channel) : insert;
    return { ...textsOf(this.#kind, sql), params: values };
  }

  /**
   * Reserves a row in a transaction of SQLite that may be synchronous. `Outbox` calls it.
   *
   * @param transaction The client's open transaction, or a runner of it.
   * @param queue Queue of the message.
   * @param details Its key; the place stops later rows of the key as a parked row does.
   * @returns The value to pass to `save` instead of the transaction; undefined if the transaction
   *   waits.
   * @throws {BabelQueueError} `invalid_option` when the transaction is not a client of this
   *   database.
   */
  reserveRow(
    transaction: unknown,
    queue: string,
    details: OutboxDetails,
  ): OutboxReservation | undefined {
    if (this.#kind !== "sqlite" || !mayEndAtOnce(transaction)) return undefined;
    const { key } = toColumns(queue, details);
    const runner = runnerOf(this.#kind, transaction);
    return new Reservation(runner, transaction, this.#name.quoted, [queue, key]);
  }

  /**
   * Claims pending rows. It takes no further row when their bodies have reached 4 MiB.
   *
   * @param limit Maximum number of rows.
   * @param leaseMs Time for which no other relay may claim them.
   * @param quick True if rows that were found blocked before may be left to a later claim.
   * @returns The rows, the oldest first.
   */
  claim(limit: number, leaseMs: number, quick: boolean = false): Promise<OutboxClaim> {
    return this.markAndClaim([], limit, leaseMs, quick);
  }

  /**
   * Marks rows as published and claims others; on PostgreSQL in one statement.
   *
   * @param ids The rows that are published.
   * @param limit Maximum number of rows to claim.
   * @param leaseMs Time for which no other relay may claim them.
   * @param quick True if rows that were found blocked before may be left to a later claim.
   * @returns The rows, the oldest first.
   */
  async markAndClaim(
    ids: readonly string[],
    limit: number,
    leaseMs: number,
    quick: boolean = false,
  ): Promise<OutboxClaim> {
    integer(1)("limit", limit);
    const token = uuid();
    const marking = this.#kind === "postgres" && ids.length > 0 ? this.#marking(ids) : undefined;
    if (marking === undefined) await this.published(ids);
    else this.#sweep.ended(ids);
    const rows = Math.min(limit, this.#maxRows);
    const steps = this.#claims.steps({ token, limit: rows, leaseMs, marking });
    const found = await this.#sweep.next(rows, quick, steps);
    if (found === undefined) return { token, records: [], more: true };
    const isLarge = bytesOf(found) >= MAX_BATCH_BYTES;
    this.#maxRows = isLarge ? 2 * found.length : Infinity;
    const isCut = found.length < limit && (isLarge || found.length === rows);
    return { token, records: found.map(({ record }) => record), ...(isCut && { isCut }) };
  }

  /**
   * Deletes published rows, or marks them where they are kept.
   *
   * @param ids Their ids.
   */
  async published(ids: readonly string[]): Promise<void> {
    if (ids.length === 0) return;
    // On SQLite only pending rows are sure to be found without a scan; the others are rare.
    const pending = this.#kind === "sqlite"
      ? await this.#claims.changePending((starts) => this.#marking(ids, starts))
      : 0;
    if (pending < ids.length) await this.#db.execute(this.#marking(ids));
    this.#sweep.ended(ids);
  }

  #marking(ids: readonly string[], starts: Changes = this.#change): string {
    const { stamp, among } = this.#dialect;
    return this.#keepMs === 0
      ? `${starts.delete} ${among(ids)}`
      : `${starts.update} SET status = 'published', published_at = ${stamp}, ` +
        `claimed_by = NULL, claimed_until = NULL WHERE ${among(ids)}`;
  }

  /**
   * Records the failures of rows, if the claim still has them.
   *
   * @param token The claim.
   * @param failures One per row.
   */
  async failed(token: string, failures: readonly OutboxFailure[]): Promise<void> {
    const { now, stamp } = this.#dialect;
    const alike = Map.groupBy(
      failures,
      ({ error, counted, retryInMs }) => JSON.stringify([error, counted, retryInMs]),
    );
    for (const rows of alike.values()) {
      const { error, counted, retryInMs } = rows[0]!;
      const outcome = retryInMs === null
        ? "status = 'parked', available_at = NULL"
        : `available_at = ${now} + ${ms(retryInMs)}`;
      const count = counted ? ", attempts = attempts + 1" : "";
      const reason = this.#dialect.text(errorText(error));
      const ids = rows.map(({ id }) => id);
      await this.#update(
        token,
        ids,
        `last_error = ${reason}, failed_at = ${stamp}${count}, ${outcome}`,
      );
      if (retryInMs === null) this.#sweep.ended(ids);
      else this.#sweep.released(ids, retryInMs);
    }
  }

  /**
   * Releases rows unchanged, if the claim still has them.
   *
   * @param token The claim.
   * @param ids Their ids.
   */
  async release(token: string, ids: readonly string[]): Promise<void> {
    if (ids.length === 0) return;
    await this.#update(token, ids, "status = status");
    this.#sweep.released(ids, 0);
  }

  async #update(token: string, ids: readonly string[], set: string): Promise<void> {
    const { among, text } = this.#dialect;
    await this.#claims.changePending(({ update }) =>
      `${update} SET ${set}, claimed_by = NULL, claimed_until = NULL ` +
      `WHERE ${among(ids)} AND claimed_by = ${text(token)}`
    );
  }

  /**
   * Counts the backlog.
   *
   * @returns Pending and parked rows, and how long the oldest pending one has waited.
   */
  async backlog(): Promise<OutboxBacklog> {
    // Each status has a partial index of its own, which a test for both at once would not use.
    const counting = ["pending", "parked"].map((status) =>
      `(SELECT count(*) FROM ${this.#name.quoted} WHERE status = '${status}') AS ${status}`
    );
    const [counts] = await storeRows(this.#db, `SELECT ${counting.join(", ")}`);
    const of = (status: string): number => Number(counts?.[status] ?? 0);
    const [oldest] = await storeRows(
      this.#db,
      `SELECT ${this.#dialect.age} AS age_ms FROM ${this.#name.quoted} WHERE status = 'pending' ORDER BY id LIMIT 1`,
    );
    const oldestMs = Math.max(0, Number(oldest?.["age_ms"] ?? 0));
    return { pending: of("pending"), parked: of("parked"), oldestMs };
  }

  /** Reads the next 1,000 rows and deletes those that were kept long enough; returns true if more may be left. */
  async purge(): Promise<boolean> {
    if (this.#keepMs === 0) return false;
    const { id, older, among } = this.#dialect;
    const expired = `status = 'published' AND ${older("published_at", ms(this.#keepMs))}`;
    const young = `NOT (${older("created_at", ms(this.#keepMs))})`;
    const rows = await this.#step(
      `${id} AS row_id, CASE WHEN ${expired} THEN 'expired' WHEN ${young} THEN 'young' END AS state`,
      `id > ${this.#purgedTo}`,
    );
    const ids = rows.filter((row) => row["state"] === "expired").map(idOf);
    if (ids.length > 0) {
      // With the range SQLite scans no more than this step, whatever its statistics say.
      const range = `id BETWEEN ${ids[0]} AND ${ids.at(-1)}`;
      await this.#db.execute(`${this.#change.delete} ${among(ids)} AND ${range} AND ${expired}`);
    }
    // Rows behind young ones are younger, so the table need not be read to its end.
    const more = rows.length === STEP_ROWS && rows.some((row) => row["state"] !== "young");
    this.#purgedTo = more ? idOf(rows.at(-1)!) : "0";
    return more;
  }

  /** Reads the first rows that meet a condition, the oldest first. */
  #step(columns: string, condition: string): Promise<readonly SqlRow[]> {
    const select = "SELECT id, status, created_at, published_at " +
      `FROM ${this.#name.quoted} WHERE ${condition}`;
    const rows = firstRows(this.#kind, select, STEP_ROWS);
    return storeRows(this.#db, `SELECT ${columns} FROM ${rows} ORDER BY id`);
  }

  /**
   * Returns the parked rows.
   *
   * @param limit Maximum number of rows.
   * @returns The rows, the oldest first, each with its last error.
   */
  async parked(limit: number = 100): Promise<(OutboxRecord & { readonly lastError: string })[]> {
    const rows = await storeRows(
      this.#db,
      `SELECT ${columnsOf(this.#dialect)}, last_error FROM ${this.#name.quoted} o ` +
        "WHERE status = 'parked' ORDER BY o.id LIMIT ?",
      [limit],
    );
    return rows.map((row) => ({ ...toRecord(row), lastError: String(row["last_error"] ?? "") }));
  }

  /**
   * Returns parked rows to the pending state, and resets their attempts.
   *
   * @param ids Their ids; by default all.
   * @returns The number of rows.
   */
  async unpark(ids?: readonly string[]): Promise<number> {
    const change =
      `${this.#change.update} SET status = 'pending', attempts = 0, available_at = NULL WHERE`;
    if (ids !== undefined) return await this.#changeParked(change, ids);
    for (let count = 0, after = "0";;) {
      const rows = await this.#step(
        `${this.#dialect.id} AS row_id`,
        `status = 'parked' AND id > ${after}`,
      );
      count += await this.#changeParked(change, rows.map(idOf));
      if (rows.length < STEP_ROWS) return count;
      after = idOf(rows.at(-1)!);
    }
  }

  /**
   * Deletes parked rows: their messages are never published.
   *
   * @param ids Their ids.
   * @returns The number of rows.
   */
  async discard(ids: readonly string[]): Promise<number> {
    if (!Array.isArray(ids)) refuseOption("ids", ids, "an array");
    return await this.#changeParked(this.#change.delete, ids);
  }

  async #changeParked(change: string, ids: readonly string[]): Promise<number> {
    // The caller may have begun a transaction. A deadlock ends it on MySQL, and a repeat would commit alone.
    const db = this.#kind === "mysql" ? this.#client : this.#db;
    let count = 0;
    for (let at = 0; at < ids.length; at += STEP_ROWS) {
      const these = this.#dialect.among(ids.slice(at, at + STEP_ROWS));
      count += await db.execute(`${change} ${these} AND status = 'parked'`);
      this.#sweep.rewind();
    }
    return count;
  }
}

function idOf(row: SqlRow): string {
  return String(row["row_id"]);
}
