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
} from "../transports/kit/option_checks.ts";
import type { SqlDialect, SqlRunner, SqlValue } from "../sql/mod.ts";
import { type Listen, runnerOf } from "./clients.ts";
import { byId, errorText, toColumns, toRecord } from "./columns.ts";
import { migrate, type OutboxTableOptions, type TableName, tableOf } from "./schema.ts";
import {
  candidates,
  changesOf,
  columnsOf,
  type Dialect,
  DIALECTS,
  dueOf,
  ms,
  type Statement,
  windowOf,
} from "./statements.ts";
import { WAKE_INTERVAL_MS } from "./waker.ts";
import { Sweep } from "./sweep.ts";
import type {
  LeasingOutboxStore,
  OutboxBacklog,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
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
   * True: a parked row stops the later ones of its key, so that their order is kept.
   *
   * @default {true}
   */
  readonly parkedStopsKey?: boolean;
  /**
   * True: a write wakes relays up, on PostgreSQL; a store notifies at most every 10 ms.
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

/** Rows that are deleted at a time when they were kept long enough. */
const PURGE_ROWS = 1_000;
/** On MySQL two claims can choose the same rows; the loser tries again. */
const MAX_CLAIM_TRIES = 3;

/** A range of pending rows: the id before it, and its size. */
type Window = readonly [after: string, width: number];

/** A store in a table; made by {@linkcode postgresStore}, {@linkcode mysqlStore} and {@linkcode sqliteStore}. */
export class SqlOutboxStore implements LeasingOutboxStore {
  /** Name of the table. */
  readonly table: string;
  /** Calls back after a write; absent where the client or the database cannot. */
  readonly listen?: (wake: () => void, signal: AbortSignal) => Promise<void>;
  readonly #kind: SqlDialect;
  readonly #dialect: Dialect;
  readonly #name: TableName;
  readonly #change: Record<"update" | "delete", string>;
  readonly #runner: SqlRunner | undefined;
  readonly #keepMs: number;
  readonly #notify: boolean;
  readonly #parkedStopsKey: boolean;
  readonly #sweep: Sweep = new Sweep();
  #notifiedAtMs = -Infinity;

  /**
   * Makes a store; use the function of the database instead.
   *
   * @param kind The database.
   * @param runner Runs the relay's statements; a store that only writes needs none.
   * @param listen Listens to a channel of PostgreSQL, where the client can.
   * @param options Table, retention, order.
   * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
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
    this.#name = tableOf(options);
    this.#runner = runner;
    this.#keepMs = keepPublishedMs;
    this.#notify = notify && kind === "postgres";
    this.#parkedStopsKey = parkedStopsKey;
    this.table = this.#name.full;
    this.#change = changesOf(kind, this.table);
    if (listen !== undefined && this.#notify) {
      this.listen = (wake, signal) => listen(this.#channel, wake, signal);
    }
  }

  /** Channel on which a write notifies relays; PostgreSQL allows 63 characters. */
  get #channel(): string {
    return this.#name.full.replace(".", "_").toLowerCase().slice(0, 63);
  }

  get #db(): SqlRunner {
    if (this.#runner !== undefined) return this.#runner;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot read the outbox '${this.table}': the store was made without a client, so it can only write`,
    );
  }

  /**
   * Makes the table where it is missing, and adds what another SDK's table lacks.
   *
   * @param client The client for the statements; by default the store's own client.
   */
  async migrate(client?: unknown): Promise<void> {
    const runner = client === undefined ? this.#db : runnerOf(this.#kind, client);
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
   * @throws {BabelQueueError} `invalid_option` when the transaction is no client of this database.
   */
  async save(
    encoded: string,
    queue: string,
    details: OutboxDetails = {},
    transaction?: unknown,
  ): Promise<string> {
    const runner = runnerOf(this.#kind, transaction);
    const { key, keyType, headers, delayMs } = toColumns(queue, details);
    const { now, stamp } = this.#dialect;
    const insert = `INSERT INTO ${this.table} ` +
      "(queue, body, status, attempts, created_at, message_key, key_type, headers, deliver_at) " +
      `VALUES (?, ?, 'pending', 0, ${stamp}, ?, ?, ?, ${delayMs === null ? "NULL" : `${now} + ?`})`;
    const values = [queue, encoded, key, keyType, headers, ...(delayMs === null ? [] : [delayMs])];
    if (this.#kind === "mysql") {
      await runner.execute(insert, values);
      return String((await runner.query("SELECT LAST_INSERT_ID() AS id"))[0]?.["id"]);
    }
    const { id } = this.#dialect;
    const nowMs = systemClock.elapsed();
    const notifies = this.#notify && nowMs - this.#notifiedAtMs >= WAKE_INTERVAL_MS;
    if (notifies) this.#notifiedAtMs = nowMs;
    const sql = notifies
      ? `WITH written AS (${insert} RETURNING id) ` +
        `SELECT ${id} AS id, pg_notify('${this.#channel}', '') FROM written`
      : `${insert} RETURNING ${id} AS id`;
    return String((await runner.query(sql, values))[0]?.["id"]);
  }

  /**
   * Claims pending rows.
   *
   * @param limit Maximum number of rows.
   * @param leaseMs Time for which no other relay may claim them.
   * @returns The rows, the oldest first.
   */
  claim(limit: number, leaseMs: number): Promise<OutboxClaim> {
    return this.markAndClaim([], limit, leaseMs);
  }

  /**
   * Marks rows as published and claims others; on PostgreSQL in one statement.
   *
   * @param ids The rows that are published.
   * @param limit Maximum number of rows to claim.
   * @param leaseMs Time for which no other relay may claim them.
   * @returns The rows, the oldest first.
   */
  async markAndClaim(
    ids: readonly string[],
    limit: number,
    leaseMs: number,
  ): Promise<OutboxClaim> {
    integer(1)("limit", limit);
    const token = uuid();
    const together = this.#kind === "postgres";
    if (!together) await this.published(ids);
    let marking = together ? ids : [];
    const records = await this.#sweep.next(limit, {
      claim: (...window) => {
        if (this.#kind === "mysql") return this.#claimByToken(token, limit, leaseMs, window);
        const claimed = this.#claimAtOnce(token, limit, leaseMs, window, marking);
        marking = [];
        return claimed;
      },
      end: (...window) => this.#endOf(window),
    });
    return { token, records: records.sort(byId) };
  }

  /** Id of the last row of a window; undefined when nothing is behind it. */
  async #endOf([after, width]: Window): Promise<string | undefined> {
    const [row] = await this.#db.query(
      `SELECT max(id) AS last_id, count(*) AS rows_there FROM ${windowOf(this.table, width)}`,
      [after],
    );
    return Number(row?.["rows_there"]) < width ? undefined : String(row?.["last_id"]);
  }

  #candidates(limit: number, width: number, marks: boolean = false): string {
    const { table } = this;
    return candidates(this.#dialect, table, this.#parkedStopsKey, width, marks) + limit;
  }

  async #claimAtOnce(
    token: string,
    limit: number,
    leaseMs: number,
    [after, width]: Window,
    published: readonly string[],
  ): Promise<OutboxRecord[]> {
    const { now } = this.#dialect;
    const marking = published.length > 0 ? this.#marking(published) : undefined;
    const found = this.#candidates(limit, width, marking !== undefined);
    // As an array the candidates are looked for once; a join could look again, and find others.
    const these = this.#kind === "postgres"
      ? `= ANY(ARRAY(${found} FOR UPDATE OF o SKIP LOCKED))`
      : `IN (${found})`;
    const sql = (marking === undefined ? "" : `WITH done AS (${marking.sql} RETURNING id) `) +
      `UPDATE ${this.table} SET claimed_by = ?, claimed_until = ${now} + ${ms(leaseMs)} ` +
      `WHERE id ${these} RETURNING ${columnsOf(this.#dialect)}`;
    const values = [...marking?.values ?? [], token, after, after, after];
    return (await this.#db.query(sql, values)).map(toRecord);
  }

  /**
   * Candidates are read without locks, so that a transaction that is open for long keeps no other relay waiting; then
   * each is taken by one statement, and read back by the token.
   */
  async #claimByToken(
    token: string,
    limit: number,
    leaseMs: number,
    [after, width]: Window,
  ): Promise<OutboxRecord[]> {
    const { now, among } = this.#dialect;
    const owner = `claimed_by = ${this.#dialect.text(token).sql}`;
    for (let tries = 1;; tries++) {
      const found = await this.#db.query(this.#candidates(limit, width), [after, after, after]);
      if (found.length === 0) return [];
      const these = among(found.map((row) => String(row["id"])));
      const taken = await this.#db.execute(
        `${this.#change.update} SET ${owner}, claimed_until = ${now} + ${ms(leaseMs)} ` +
          `WHERE ${these.sql} AND ${dueOf(this.#dialect)}`,
      );
      if (taken === 0 && tries < MAX_CLAIM_TRIES) continue;
      const rows = await this.#db.query(
        `SELECT ${columnsOf(this.#dialect)} FROM ${this.table} WHERE ${these.sql} AND ${owner}`,
      );
      return rows.map(toRecord);
    }
  }

  /**
   * Deletes published rows, or marks them where they are kept.
   *
   * @param ids Their ids.
   */
  async published(ids: readonly string[]): Promise<void> {
    if (ids.length === 0) return;
    const { sql, values } = this.#marking(ids);
    await this.#db.execute(sql, values);
  }

  #marking(ids: readonly string[]): Statement {
    const { stamp, among } = this.#dialect;
    const these = among(ids);
    const sql = this.#keepMs === 0
      ? `${this.#change.delete} ${these.sql}`
      : `${this.#change.update} SET status = 'published', published_at = ${stamp}, ` +
        `claimed_by = NULL, claimed_until = NULL WHERE ${these.sql}`;
    return { sql, values: these.values };
  }

  /**
   * Records the failures of rows, if the claim still has them.
   *
   * @param token The claim.
   * @param failures One a row.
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
      await this.#update(token, rows.map(({ id }) => id), {
        sql: `last_error = ${reason.sql}, failed_at = ${stamp}${count}, ${outcome}`,
        values: reason.values,
      });
    }
  }

  /**
   * Releases rows unchanged, if the claim still has them.
   *
   * @param token The claim.
   * @param ids Their ids.
   */
  async release(token: string, ids: readonly string[]): Promise<void> {
    if (ids.length > 0) await this.#update(token, ids, { sql: "status = status", values: [] });
  }

  async #update(token: string, ids: readonly string[], set: Statement): Promise<void> {
    const these = this.#dialect.among(ids);
    const owner = this.#dialect.text(token);
    await this.#db.execute(
      `${this.#change.update} SET ${set.sql}, claimed_by = NULL, claimed_until = NULL ` +
        `WHERE ${these.sql} AND claimed_by = ${owner.sql} AND status = 'pending'`,
      [...set.values, ...these.values, ...owner.values],
    );
  }

  /**
   * Counts the backlog.
   *
   * @returns Pending and parked rows, and how long the oldest pending one has waited.
   */
  async backlog(): Promise<OutboxBacklog> {
    const counts = await this.#db.query(
      `SELECT status, count(*) AS rows_there FROM ${this.table} ` +
        "WHERE status IN ('pending', 'parked') GROUP BY status",
    );
    const of = (status: string): number =>
      Number(counts.find((row) => row["status"] === status)?.["rows_there"] ?? 0);
    const [oldest] = await this.#db.query(
      `SELECT ${this.#dialect.age} AS age_ms FROM ${this.table} WHERE status = 'pending' ORDER BY id LIMIT 1`,
    );
    const oldestMs = Math.max(0, Number(oldest?.["age_ms"] ?? 0));
    return { pending: of("pending"), parked: of("parked"), oldestMs };
  }

  /** Deletes up to 1,000 published rows that were kept long enough; returns true if more may be left. */
  async purge(): Promise<boolean> {
    if (this.#keepMs === 0) return false;
    const rows = `status = 'published' AND ${this.#dialect.publishedBefore(ms(this.#keepMs))}`;
    const select = `SELECT ${this.#dialect.id} AS id FROM ${this.table} WHERE ${rows}`;
    const found = await this.#db.query(`${select} LIMIT ${PURGE_ROWS}`);
    const { sql, values } = this.#dialect.among(found.map((row) => String(row["id"])));
    return await this.#db.execute(`${this.#change.delete} ${sql}`, values) === PURGE_ROWS;
  }

  /**
   * Returns the parked rows.
   *
   * @param limit Maximum number of rows.
   * @returns The rows, the oldest first, each with its last error.
   */
  async parked(limit: number = 100): Promise<(OutboxRecord & { readonly lastError: string })[]> {
    const rows = await this.#db.query(
      `SELECT ${columnsOf(this.#dialect)}, last_error FROM ${this.table} ` +
        "WHERE status = 'parked' ORDER BY id LIMIT ?",
      [limit],
    );
    return rows.map((row) => ({ ...toRecord(row), lastError: String(row["last_error"] ?? "") }));
  }

  /**
   * Lets parked rows be tried again, from the first attempt on.
   *
   * @param ids Their ids; by default all.
   * @returns The number of rows.
   */
  unpark(ids?: readonly string[]): Promise<number> {
    const these = this.#parkedOnes(ids);
    return this.#db.execute(
      `UPDATE ${this.table} SET status = 'pending', attempts = 0, available_at = NULL ` +
        `WHERE ${these.sql}`,
      these.values,
    );
  }

  /**
   * Deletes parked rows: their messages are never published.
   *
   * @param ids Their ids.
   * @returns The number of rows.
   */
  async discard(ids: readonly string[]): Promise<number> {
    if (!Array.isArray(ids)) refuseOption("ids", ids, "an array");
    const these = this.#parkedOnes(ids);
    return await this.#db.execute(`DELETE FROM ${this.table} WHERE ${these.sql}`, these.values);
  }

  #parkedOnes(ids: readonly string[] | undefined): Statement {
    const these = ids === undefined ? undefined : this.#dialect.among(ids);
    const sql = `status = 'parked'${these === undefined ? "" : ` AND ${these.sql}`}`;
    return { sql, values: these?.values ?? [] as SqlValue[] };
  }
}
