/**
 * The statements that claim rows. Each reads a bounded number of rows, whatever the size of the table and the
 * statistics of the database.
 *
 * @module
 */

import type { SqlRow, SqlRunner } from "../internal/sql/mod.ts";
import { storeRows } from "../internal/sql/names.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { checkRows, indexNames, mysqlIndexes } from "./catalogue.ts";
import { compareIds, toRecord } from "./columns.ts";
import type { TableName } from "./schema.ts";
import {
  type Changes,
  changesOf,
  columnsOf,
  type Dialect,
  DIALECTS,
  firstRows,
  idList,
  ms,
} from "./statements.ts";
import type { OutboxRecord } from "./store.ts";
import type { Found, SweepSteps, Window } from "./sweep.ts";

/** On MySQL two claims can choose the same rows; the loser tries again. */
const MAX_CLAIM_TRIES = 3;

/** A claimed row. */
export interface Claimed extends Found {
  readonly record: OutboxRecord;
}

/** What one claim wants. */
export interface ClaimRequest {
  readonly token: string;
  readonly limit: number;
  readonly leaseMs: number;
  /** On PostgreSQL, a statement that marks rows as published; it runs with the first look. */
  readonly marking: string | undefined;
}

/** Hints for the indexes of a table. Without them MySQL and SQLite choose by statistics, which a burst outdates. */
interface Hints {
  readonly due: string;
  readonly key: string;
  /** True if the index of the keys has the status, so that kept rows need not be read. */
  readonly keyHasStatus: boolean;
}

const NO_HINTS: Hints = { due: "", key: "", keyHasStatus: false };

/** The claims of one table. */
export class Claims {
  readonly #db: SqlRunner;
  readonly #dialect: Dialect;
  readonly #name: TableName;
  readonly #parkedStopsKey: boolean;
  /** The condition that a row may be claimed, apart from the rows that block its key. */
  readonly #due: string;
  #hints: Hints = NO_HINTS;
  #prepared = false;
  /** True when the last claim filled its batch, so that the next one is likely to find rows. */
  #wasFull = false;

  constructor(db: SqlRunner, name: TableName, parkedStopsKey: boolean) {
    this.#db = db;
    this.#dialect = DIALECTS[db.dialect];
    this.#name = name;
    this.#parkedStopsKey = parkedStopsKey;
    const { now } = this.#dialect;
    this.#due = `status = 'pending' AND (claimed_until IS NULL OR claimed_until <= ${now}) ` +
      `AND (available_at IS NULL OR available_at <= ${now})`;
  }

  /** The statements of one claim. */
  steps(request: ClaimRequest): SweepSteps<Claimed> {
    let { marking } = request;
    return {
      claim: async (window, ids, withNext) => {
        const rows = await this.#withHints(() =>
          this.#db.dialect === "mysql"
            ? this.#claimByToken(request, window, ids, withNext)
            : this.#claimAtOnce({ ...request, marking }, window, ids, withNext)
        );
        marking = undefined;
        this.#wasFull = rows.length === request.limit;
        return rows.map(toClaimed).sort((a, b) => compareIds(a.id, b.id));
      },
      measure: (window, margin) => this.#withHints(() => this.#measure(window, margin)),
    };
  }

  /** Runs a statement that changes pending rows by their ids, and returns their number. */
  changePending(statement: (starts: Changes) => string): Promise<number> {
    return this.#withHints(() =>
      this.#db.execute(
        `${statement(changesOf(this.#db.dialect, this.#byId()))} AND status = 'pending'`,
      )
    );
  }

  /** The table, to find pending rows by their ids. SQLite scans it for them if it was small when it was analysed. */
  #byId(alias: string = ""): string {
    return this.#name.quoted + alias + (this.#db.dialect === "sqlite" ? this.#hints.due : "");
  }

  /** Checks the client and reads the indexes: before the first statement, and again after an error. */
  async #withHints<T>(statement: () => Promise<T>): Promise<T> {
    try {
      if (!this.#prepared) {
        await checkRows(this.#db);
        this.#hints = await hintsOf(this.#db, this.#name);
        this.#prepared = true;
      }
      return await statement();
    } catch (error) {
      this.#prepared = false;
      throw error;
    }
  }

  async #measure(
    window: Window,
    margin: number,
  ): Promise<{ id: string; rows: number } | undefined> {
    const [row] = await storeRows(
      this.#db,
      `SELECT ${this.#dialect.id} AS last_id, count(*) OVER () AS rows_there ` +
        `FROM ${this.#window("id", window, "")} ORDER BY id DESC LIMIT 1 OFFSET ${margin}`,
    );
    return row && { id: String(row["last_id"]), rows: Number(row["rows_there"]) };
  }

  async #claimAtOnce(
    request: ClaimRequest,
    window: Window,
    ids: readonly string[],
    withNext: boolean,
  ): Promise<readonly SqlRow[]> {
    const { marking, limit } = request;
    // A statement does not see what it deletes itself, so the rows must be left out by their ids.
    const unmarked = marking === undefined ? "" : " AND id NOT IN (SELECT id FROM marked_rows)";
    const found = this.#candidates(window, ids, limit, unmarked);
    // On SQLite an UPDATE takes the write lock even if it finds no row, and other connections' writes may then fail.
    if (this.#db.dialect === "sqlite" && !this.#wasFull) {
      const first = await storeRows(this.#db, this.#candidates(window, ids, 1, ""));
      if (first.length === 0) return [];
    }
    // As an array the candidates are looked for once; a join could look again, and find others.
    const these = this.#db.dialect === "postgres"
      ? `= ANY(ARRAY(${fitting(`${found} FOR UPDATE OF o SKIP LOCKED`)}))`
      : `IN (${fitting(found)})`;
    return await storeRows(
      this.#db,
      (marking === undefined ? "" : `WITH marked_rows AS (${marking} RETURNING id) `) +
        `${this.#taking(request)} WHERE status = 'pending' AND id ${these} ` +
        `RETURNING ${this.#columns(withNext)}`,
    );
  }

  /**
   * Candidates are read without locks, so that a transaction that is open for long keeps no other relay waiting; then
   * each is taken by one statement, and read back by the token.
   */
  async #claimByToken(
    request: ClaimRequest,
    window: Window,
    ids: readonly string[],
    withNext: boolean,
  ): Promise<readonly SqlRow[]> {
    const { among, text } = this.#dialect;
    for (let tries = 1;; tries++) {
      const candidates = this.#candidates(window, ids, request.limit, "");
      const found = await storeRows(this.#db, fitting(candidates));
      if (found.length === 0) return [];
      const these = among(found.map((row) => String(row["id"])));
      const taken = await this.#db.execute(
        `${this.#taking(request)} WHERE ${these} AND ${this.#due}`,
      );
      if (taken === 0 && tries < MAX_CLAIM_TRIES) continue;
      return await storeRows(
        this.#db,
        `SELECT ${this.#columns(withNext)} FROM ${this.#name.quoted} FORCE INDEX (PRIMARY) ` +
          `WHERE ${these} AND claimed_by = ${text(request.token)}`,
      );
    }
  }

  #taking({ token, leaseMs }: ClaimRequest): string {
    const { now, text } = this.#dialect;
    return `${changesOf(this.#db.dialect, this.#byId()).update} ` +
      `SET claimed_by = ${text(token)}, claimed_until = ${now} + ${ms(leaseMs)}`;
  }

  #columns(withNext: boolean): string {
    const columns = `${columnsOf(this.#dialect)}, ${this.#dialect.size} AS size`;
    if (!withNext) return columns;
    const row = this.#name.quotedTable;
    const next = this.#firstOfKey(row, this.#dialect.id, false, ` AND id > ${row}.id`);
    return `${columns}, CASE WHEN message_key IS NOT NULL THEN ${next} END AS next_id`;
  }

  #window(columns: string, { after, width }: Window, unmarked: string): string {
    const select = `SELECT ${columns} FROM ${this.#name.quoted}${this.#hints.due} ` +
      `WHERE status = 'pending' AND id > ${after}${unmarked}`;
    return firstRows(this.#db.dialect, select, width);
  }

  /**
   * Ids and sizes of the rows that may be claimed, the oldest first. A row with a key must be the oldest of its key, claimed
   * ones included: so one relay has a key at a time, whatever the others see.
   */
  #candidates(window: Window, ids: readonly string[], limit: number, unmarked: string): string {
    const table = this.#name.quoted;
    const columns = "id, queue, message_key, status, claimed_until, available_at";
    const firsts = `SELECT min(id) AS first_id FROM ${this.#window(columns, window, unmarked)} ` +
      `WHERE ${this.#due} GROUP BY queue, message_key, CASE WHEN message_key IS NULL THEN id END`;
    const withIds = `${firsts} UNION SELECT id FROM ${this.#byId()} ` +
      `WHERE status = 'pending' AND id IN (${idList(ids)})`;
    const rows = {
      postgres: `${table} o WHERE id = ANY(ARRAY(${firsts})::bigint[] || '{${
        idList(ids)
      }}'::bigint[])`,
      mysql: `(${withIds}) c STRAIGHT_JOIN ${table} o FORCE INDEX (PRIMARY) WHERE id = first_id`,
      sqlite: `(${withIds}) c CROSS JOIN ${this.#byId(" o")} WHERE id = first_id`,
    }[this.#db.dialect];
    const oldest = this.#firstOfKey("o", "id", this.#parkedStopsKey, ` AND id <= o.id${unmarked}`);
    // The window has left the marked rows out already, and each subquery takes time to plan.
    return `SELECT id, ${this.#dialect.size} AS size FROM ${rows} ` +
      `AND ${this.#due}${ids.length > 0 ? unmarked : ""} ` +
      `AND (message_key IS NULL OR id = ${oldest}) ORDER BY id LIMIT ${limit}`;
  }

  /** A subquery for the first unpublished row that has the queue and key of `row`, in the index of the keys. */
  #firstOfKey(row: string, column: string, parkedToo: boolean, condition: string): string {
    const { key: hint, keyHasStatus } = this.#hints;
    // Where one key has most rows, PostgreSQL would follow the ids instead, and read all for a rare key. Only the
    // index of the keys serves a range of keys in their order.
    const sameKey = this.#db.dialect === "postgres"
      ? `BETWEEN ${row}.message_key AND ${row}.message_key`
      : `= ${row}.message_key`;
    // With `status = 'pending'`, MariaDB sorts all rows of the key, and PostgreSQL may take the other index.
    const status = "status <> 'published' AND status IN ('pending', 'parked')" +
      (parkedToo ? "" : " AND status <> 'parked'");
    return `(SELECT ${column} AS found_id FROM ${this.#name.quoted} same_key${hint} ` +
      `WHERE queue = ${row}.queue AND message_key ${sameKey} AND ${status}${condition} ` +
      `ORDER BY queue, message_key, ${keyHasStatus ? "status, " : ""}id LIMIT 1)`;
  }
}

/** Ids of the first candidates, up to the one that fills the batch in bytes. */
function fitting(candidates: string): string {
  const before = "sum(size) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - size";
  return `SELECT id FROM (SELECT id, ${before} AS bytes_before FROM (${candidates}) sized) summed ` +
    `WHERE bytes_before < ${MAX_BATCH_BYTES}`;
}

function toClaimed(row: SqlRow): Claimed {
  const record = toRecord(row);
  return { id: record.id, nextId: row["next_id"]?.toString(), bytes: Number(row["size"]), record };
}

/** Names only indexes that exist: a migration tool may have left them out, or named them differently. */
async function hintsOf(db: SqlRunner, name: TableName): Promise<Hints> {
  if (db.dialect === "postgres") return NO_HINTS;
  if (db.dialect === "sqlite") {
    const names = await indexNames(db, name);
    const hint = (index: string): string =>
      names.has(index.toLowerCase()) ? ` INDEXED BY ${index}` : "";
    return {
      due: hint(`${name.table}_due`),
      key: hint(`${name.table}_order`),
      keyHasStatus: false,
    };
  }
  const indexes = [...await mysqlIndexes(db, name)];
  const hint = (wanted: string): string => {
    const [index] = indexes.find(([, columns]) => columns === wanted) ?? [];
    return index === undefined ? "" : ` FORCE INDEX (\`${index.replaceAll("`", "``")}\`)`;
  };
  const withStatus = hint("queue,message_key,status,id");
  return {
    due: hint("status,id"),
    key: withStatus || hint("queue,message_key,id"),
    keyHasStatus: withStatus !== "",
  };
}
