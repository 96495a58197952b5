/**
 * Builds and runs the SQL with which `SqlOutboxStore` _claims_ outbox rows: it leases them to one
 * relay by setting `claimed_by` and `claimed_until`.
 *
 * `sweep.ts` chooses where to search: in a _window_ (a limited number of pending rows after an id),
 * and among a list of ids. A row found there is a _candidate_ if it is not leased, not in backoff,
 * and not waiting for an older row with the same queue and key. Each statement reads a bounded
 * number of rows, whatever the size of the table and however stale the planner's statistics.
 *
 * A _parked_ row is one that a relay has given up on. With `parkedStopsKey`, it still blocks later
 * rows of its key, unless it is a job's row. That key is the job's id, which promises no order.
 *
 * @module
 */

import type { SqlRow, SqlRunner } from "../internal/sql/mod.ts";
import { queryStoreRows } from "../internal/sql/names.ts";
import { JOB_ROW_QUEUE } from "../internal/util/job_row_queue.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { checkRowFormat, indexNames, mysqlIndexes } from "./catalogue.ts";
import { compareIds, readText, toRecord } from "./columns.ts";
import type { TableName } from "./schema.ts";
import {
  type ChangePrefixes,
  changePrefixes,
  type Dialect,
  DIALECTS,
  firstRows,
  idList,
  recordColumns,
  wholeMs,
} from "./statements.ts";
import type { OutboxRecord, RowOfKey } from "./store.ts";
import type { ClaimedRow, ClaimQueries, Window } from "./sweep.ts";

/** On MySQL, two relays can select the same candidates. The loser then tries again. */
const MAX_CLAIM_TRIES = 3;

/**
 * Deliberately roundabout: with a plain `status = 'pending'`, MariaDB sorts all rows of a key, and
 * PostgreSQL may choose the other index.
 */
const IS_UNPUBLISHED_SQL = "status <> 'published' AND status IN ('pending', 'parked')";

export interface ClaimedRecord extends ClaimedRow {
  readonly record: OutboxRecord;
}

export interface ClaimRequest {
  /** Unique to this claim, and stored in `claimed_by`. */
  readonly token: string;
  readonly limit: number;
  readonly leaseMs: number;
  /**
   * PostgreSQL only: SQL that marks earlier rows as published. To save a round trip, it runs inside
   * the first claim statement, as the common table expression `marked_rows`.
   */
  readonly markSql: string | undefined;
}

/**
 * Index hints, each `""` if there is none. Without hints, MySQL and SQLite choose an index by
 * statistics, which are out of date after a burst of writes.
 */
interface IndexHints {
  /** Hint for the index of pending rows, ordered by id. */
  readonly due: string;
  /** Hint for the index on queue and key. */
  readonly key: string;
  /** True if the key index includes `status`, so that retained published rows need not be read. */
  readonly keyHasStatus: boolean;
}

const NO_HINTS: IndexHints = { due: "", key: "", keyHasStatus: false };

/** Runs the claim statements for one table. */
export class Claims {
  readonly #db: SqlRunner;
  readonly #dialect: Dialect;
  readonly #table: TableName;
  readonly #parkedStopsKey: boolean;
  /** SQL condition: the row is pending, not leased and not in backoff. It ignores key order. */
  readonly #isDueSql: string;
  #hints: IndexHints = NO_HINTS;
  /** True once the client's row format is checked and `#hints` is loaded. Any error resets it. */
  #isPrepared = false;
  /** True if the last claim filled its batch, so the next claim will probably find rows too. */
  #wasLastClaimFull = false;

  constructor(db: SqlRunner, tableName: TableName, parkedStopsKey: boolean) {
    this.#db = db;
    this.#dialect = DIALECTS[db.dialect];
    this.#table = tableName;
    this.#parkedStopsKey = parkedStopsKey;
    const { now } = this.#dialect;
    this.#isDueSql = `status = 'pending' AND (claimed_until IS NULL OR claimed_until <= ${now}) ` +
      `AND (available_at IS NULL OR available_at <= ${now})`;
  }

  /** Returns the queries that `Sweep` calls, possibly several times, to carry out one claim. */
  queriesFor(request: ClaimRequest): ClaimQueries<ClaimedRecord> {
    let { markSql } = request;
    return {
      claim: async (window, ids, withNextId) => {
        const rows = await this.#prepareAndRun(() =>
          this.#db.dialect === "mysql"
            ? this.#claimByToken(request, window, ids, withNextId)
            : this.#claimInOneStatement({ ...request, markSql }, window, ids, withNextId)
        );
        markSql = undefined;
        this.#wasLastClaimFull = rows.length === request.limit;
        return rows.map(toClaimedRecord).sort((a, b) => compareIds(a.id, b.id));
      },
      measure: (window, margin) => this.#prepareAndRun(() => this.#measureWindow(window, margin)),
    };
  }

  /** Reads the unpublished rows of a queue and key through the index that claims use for them. */
  async rowsOfKey(queue: string, key: string): Promise<RowOfKey[]> {
    // PostgreSQL rejects NUL in a text, so no row has such a key.
    if (key.includes("\0")) return [];
    const rows = await this.#prepareAndRun(() =>
      queryStoreRows(
        this.#db,
        `SELECT ${this.#dialect.id} AS id, message_key, headers, last_error, status ` +
          `FROM ${this.#table.quoted}${this.#hints.key} ` +
          `WHERE queue = ? AND message_key = ? AND ${IS_UNPUBLISHED_SQL}`,
        [queue, key],
      )
    );
    // MySQL may ignore case and trailing spaces, so compare the keys again.
    return rows.map((row) => ({
      ...toRecord(row),
      lastError: readText(row["last_error"]),
      isParked: readText(row["status"]) === "parked",
    }))
      .filter((row) => row.key === key)
      .sort((a, b) => compareIds(a.id, b.id));
  }

  /** Runs an UPDATE or DELETE by id, restricted to pending rows. Returns how many it changed. */
  changePending(buildSql: (prefixes: ChangePrefixes) => string): Promise<number> {
    return this.#prepareAndRun(() =>
      this.#db.execute(
        `${
          buildSql(changePrefixes(this.#db.dialect, this.#tableForIdLookup()))
        } AND status = 'pending'`,
      )
    );
  }

  /**
   * Returns the table reference for finding pending rows by id. SQLite needs a hint, because it
   * scans a table that was small when it was last analysed.
   */
  #tableForIdLookup(alias: string = ""): string {
    return this.#table.quoted + alias + (this.#db.dialect === "sqlite" ? this.#hints.due : "");
  }

  /** Runs a statement. On first use and after an error, checks the client and loads hints first. */
  async #prepareAndRun<T>(statement: () => Promise<T>): Promise<T> {
    try {
      if (!this.#isPrepared) {
        await checkRowFormat(this.#db);
        this.#hints = await loadHints(this.#db, this.#table);
        this.#isPrepared = true;
      }
      return await statement();
    } catch (error) {
      this.#isPrepared = false;
      throw error;
    }
  }

  /** Returns the window's row count, and the id just before its last `margin` rows. */
  async #measureWindow(
    window: Window,
    margin: number,
  ): Promise<{ id: string; rows: number } | undefined> {
    const [row] = await queryStoreRows(
      this.#db,
      `SELECT ${this.#dialect.id} AS last_id, count(*) OVER () AS rows_there ` +
        `FROM ${this.#windowSql("id", window, "")} ORDER BY id DESC LIMIT 1 OFFSET ${margin}`,
    );
    return row && { id: String(row["last_id"]), rows: Number(row["rows_there"]) };
  }

  /** Claims rows with a single `UPDATE … RETURNING`, on PostgreSQL and SQLite. */
  async #claimInOneStatement(
    request: ClaimRequest,
    window: Window,
    ids: readonly string[],
    withNextId: boolean,
  ): Promise<readonly SqlRow[]> {
    const { markSql, limit } = request;
    // A statement does not see its own changes, so exclude the rows that it marks as published.
    const excludeMarkedSql = markSql === undefined
      ? ""
      : " AND id NOT IN (SELECT id FROM marked_rows)";
    const candidatesSql = this.#candidatesSql(window, ids, limit, excludeMarkedSql);
    // On SQLite, an UPDATE takes the write lock even if it matches no row, which can fail the
    // writes of other connections. So check with a read first, unless rows are likely.
    if (this.#db.dialect === "sqlite" && !this.#wasLastClaimFull) {
      const probeRows = await queryStoreRows(this.#db, this.#candidatesSql(window, ids, 1, ""));
      if (probeRows.length === 0) return [];
    }
    // With ARRAY, PostgreSQL selects the candidates once. A join could rerun the subquery and get
    // different rows.
    const inCandidates = this.#db.dialect === "postgres"
      ? `= ANY(ARRAY(${withinByteLimit(`${candidatesSql} FOR UPDATE OF o SKIP LOCKED`)}))`
      : `IN (${withinByteLimit(candidatesSql)})`;
    return await queryStoreRows(
      this.#db,
      (markSql === undefined ? "" : `WITH marked_rows AS (${markSql} RETURNING id) `) +
        `${this.#leaseSql(request)} WHERE status = 'pending' AND id ${inCandidates} ` +
        `RETURNING ${this.#selectList(withNextId)}`,
    );
  }

  /**
   * Claims rows on MySQL in three statements: select the candidates, lease those that are still
   * due, and read back the rows that carry this claim's token. The first takes no locks, so that a
   * long-running transaction does not keep other relays waiting. The last is a locking read, so that
   * a proxy that splits reads does not send it to a replica, which may not have the lease yet.
   */
  async #claimByToken(
    request: ClaimRequest,
    window: Window,
    ids: readonly string[],
    withNextId: boolean,
  ): Promise<readonly SqlRow[]> {
    const { idIn: among, literal: text } = this.#dialect;
    for (let tries = 1;; tries++) {
      const candidatesSql = this.#candidatesSql(window, ids, request.limit, "");
      const candidateRows = await queryStoreRows(this.#db, withinByteLimit(candidatesSql));
      if (candidateRows.length === 0) return [];
      const isCandidateSql = among(candidateRows.map((row) => String(row["id"])));
      const leasedCount = await this.#db.execute(
        `${this.#leaseSql(request)} WHERE ${isCandidateSql} AND ${this.#isDueSql}`,
      );
      if (leasedCount === 0 && tries < MAX_CLAIM_TRIES) continue;
      return await queryStoreRows(
        this.#db,
        `SELECT ${this.#selectList(withNextId)} FROM ${this.#table.quoted} FORCE INDEX (PRIMARY) ` +
          `WHERE ${isCandidateSql} AND claimed_by = ${text(request.token)} FOR UPDATE`,
      );
    }
  }

  #leaseSql({ token, leaseMs }: ClaimRequest): string {
    const { now, literal: text } = this.#dialect;
    return `${changePrefixes(this.#db.dialect, this.#tableForIdLookup()).update} ` +
      `SET claimed_by = ${text(token)}, claimed_until = ${now} + ${wholeMs(leaseMs)}`;
  }

  /** Returns the select list for a claimed row. `next_id` is the next pending row of its key. */
  #selectList(withNextId: boolean): string {
    const columns = `${recordColumns(this.#dialect)}, ${this.#dialect.size} AS size`;
    if (!withNextId) return columns;
    const alias = this.#table.quotedTable;
    const nextIdSql = this.#firstOfKeySql(alias, this.#dialect.id, false, ` AND id > ${alias}.id`);
    return `${columns}, CASE WHEN message_key IS NOT NULL THEN ${nextIdSql} END AS next_id`;
  }

  #windowSql(columns: string, { after, width }: Window, excludeMarkedSql: string): string {
    const select = `SELECT ${columns} FROM ${this.#table.quoted}${this.#hints.due} ` +
      `WHERE status = 'pending' AND id > ${after}${excludeMarkedSql}`;
    return firstRows(this.#db.dialect, select, width);
  }

  /**
   * Returns a query for the ids and sizes of the candidates, oldest first. A row with a key must be
   * the oldest of that key, counting leased rows, so that only one relay works on a key at a time.
   *
   * In the SQL, `c` is a shortlist of ids from `window` and `ids`, and `o` is the outbox row
   * being tested. PostgreSQL gets the shortlist as an array.
   */
  #candidatesSql(
    window: Window,
    ids: readonly string[],
    limit: number,
    excludeMarkedSql: string,
  ): string {
    const table = this.#table.quoted;
    const columns = "id, queue, message_key, status, claimed_until, available_at";
    // The oldest due row of each key in the window. Each row without a key is a group of its own.
    const firstPerKeySql =
      `SELECT min(id) AS first_id FROM ${this.#windowSql(columns, window, excludeMarkedSql)} ` +
      `WHERE ${this.#isDueSql} GROUP BY queue, message_key, CASE WHEN message_key IS NULL THEN id END`;
    const shortlist = `${firstPerKeySql} UNION SELECT id FROM ${this.#tableForIdLookup()} ` +
      `WHERE status = 'pending' AND id IN (${idList(ids)})`;
    const fromAndWhereSql = {
      postgres: `${table} o WHERE id = ANY(ARRAY(${firstPerKeySql})::bigint[] || '{${
        idList(ids)
      }}'::bigint[])`,
      mysql: `(${shortlist}) c STRAIGHT_JOIN ${table} o FORCE INDEX (PRIMARY) WHERE id = first_id`,
      sqlite: `(${shortlist}) c CROSS JOIN ${this.#tableForIdLookup(" o")} WHERE id = first_id`,
    }[this.#db.dialect];
    const oldestOfKeySql = this.#firstOfKeySql(
      "o",
      "id",
      this.#parkedStopsKey,
      ` AND id <= o.id${excludeMarkedSql}`,
    );
    // The window already excludes the marked rows. Each subquery takes time to plan, so repeat the
    // exclusion only if `ids` adds rows from outside the window.
    return `SELECT id, ${this.#dialect.size} AS size FROM ${fromAndWhereSql} ` +
      `AND ${this.#isDueSql}${ids.length > 0 ? excludeMarkedSql : ""} ` +
      `AND (message_key IS NULL OR id = ${oldestOfKeySql}) ORDER BY id LIMIT ${limit}`;
  }

  /** Returns a subquery for `column` of the first unpublished row with `alias`'s queue and key. */
  #firstOfKeySql(alias: string, column: string, includeParked: boolean, condition: string): string {
    const { key: hint, keyHasStatus } = this.#hints;
    // If most rows share one key, PostgreSQL would serve `=` by walking the ids, and read every row
    // for a rare key. With a range, only the key index returns rows in the required order.
    const sameKey = this.#db.dialect === "postgres"
      ? `BETWEEN ${alias}.message_key AND ${alias}.message_key`
      : `= ${alias}.message_key`;
    const statusCondition = IS_UNPUBLISHED_SQL +
      (includeParked
        ? ` AND (status <> 'parked' OR ${alias}.queue <> '${JOB_ROW_QUEUE}')`
        : " AND status <> 'parked'");
    return `(SELECT ${column} AS found_id FROM ${this.#table.quoted} same_key${hint} ` +
      `WHERE queue = ${alias}.queue AND message_key ${sameKey} AND ${statusCondition}${condition} ` +
      `ORDER BY queue, message_key, ${keyHasStatus ? "status, " : ""}id LIMIT 1)`;
  }
}

/** Wraps a query for candidates so that it stops after the row that reaches `MAX_BATCH_BYTES`. */
function withinByteLimit(candidatesSql: string): string {
  const bytesBefore = "sum(size) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - size";
  return `SELECT id FROM (SELECT id, ${bytesBefore} AS bytes_before FROM (${candidatesSql}) sized) summed ` +
    `WHERE bytes_before < ${MAX_BATCH_BYTES}`;
}

function toClaimedRecord(row: SqlRow): ClaimedRecord {
  const record = toRecord(row);
  return { id: record.id, nextId: row["next_id"]?.toString(), bytes: Number(row["size"]), record };
}

/** Builds hints only for indexes that exist: a migration tool may have omitted or renamed some. */
async function loadHints(db: SqlRunner, tableName: TableName): Promise<IndexHints> {
  if (db.dialect === "postgres") return NO_HINTS;
  if (db.dialect === "sqlite") {
    const names = await indexNames(db, tableName);
    const hintByName = (index: string): string =>
      names.has(index.toLowerCase()) ? ` INDEXED BY ${index}` : "";
    return {
      due: hintByName(`${tableName.table}_due`),
      key: hintByName(`${tableName.table}_order`),
      keyHasStatus: false,
    };
  }
  const indexes = [...await mysqlIndexes(db, tableName)];
  const hintByColumns = (wantedColumns: string): string => {
    const [index] = indexes.find(([, columns]) => columns === wantedColumns) ?? [];
    return index === undefined ? "" : ` FORCE INDEX (\`${index.replaceAll("`", "``")}\`)`;
  };
  const keyAndStatusHint = hintByColumns("queue,message_key,status,id");
  return {
    due: hintByColumns("status,id"),
    key: keyAndStatusHint || hintByColumns("queue,message_key,id"),
    keyHasStatus: keyAndStatusHint !== "",
  };
}
