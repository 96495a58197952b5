/**
 * Implements `CompanionStore` on PostgreSQL, MySQL, MariaDB or SQLite. The timer methods come from
 * `SqlTimers`. This file adds worker reports, per-minute counts, pauses and counters.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import {
  hasOneDatabase,
  type SqlExecutor,
  type SqlRow,
  type SqlValue,
} from "../../../internal/sql/executor.ts";
import { queryStoreRows } from "../../../internal/sql/names.ts";
import type { TableName } from "../../../internal/sql/store_table.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import { companionRateStore } from "../store/rate_store.ts";
import { processName } from "../workers/process_name.ts";
import { SqlCalls } from "./sql_calls.ts";
import { stepInTable } from "./sql_rates.ts";
import { bytesOf, idsOf, type NewRow, SqlTable, textOf } from "./sql_rows.ts";
import {
  mainStatements,
  quotedTableName,
  ratesStatements,
  type TableSuffix,
} from "./sql_tables.ts";
import { SqlTimers } from "./sql_timers.ts";
import {
  type CompanionStore,
  type CounterChange,
  KEPT_MS,
  type MinuteCount,
  type StoredPause,
  type WorkerReport,
} from "../store/store.ts";

const DIALECT_NAMES = { postgres: "PostgreSQL", mysql: "MySQL", sqlite: "SQLite" } as const;

/** `report` also deletes expired rows: this often, and at most this many per table in one call. */
const PURGE_INTERVAL_MS = 60_000;
const MAX_PURGED_ROWS = 500;

/** SQL for the server's Unix time in seconds. SQLite has no entry: it uses the client's clock. */
const NOW_SECONDS_SQL: Readonly<Record<string, string>> = {
  postgres: "EXTRACT(EPOCH FROM clock_timestamp())",
  mysql: "UNIX_TIMESTAMP()",
};

/** The store behind `sqlCompanion`. It has no `close`, because it does not own a connection. */
export class SqlCompanionStore extends SqlTimers implements CompanionStore {
  readonly name: string;
  readonly processName: string | undefined = processName();
  readonly #db: SqlExecutor;
  readonly #name: TableName;
  readonly #calls: SqlCalls;
  readonly #rateCalls: SqlCalls;
  readonly #workers: SqlTable;
  readonly #minutes: SqlTable;
  readonly #pauses: SqlTable;
  readonly #counters: SqlTable;
  readonly #nowSecondsSql: string | undefined;
  #purgedAtMs = -Infinity;

  constructor(db: SqlExecutor, name: TableName, mayMigrate: boolean) {
    const calls = new SqlCalls(db, name, mainStatements(db.dialect, name), mayMigrate);
    const openTable = (part: TableSuffix): SqlTable =>
      new SqlTable(db.dialect, quotedTableName(db.dialect, name, part));
    super(calls, openTable("timers"), db.dialect);
    this.name = DIALECT_NAMES[db.dialect];
    this.#nowSecondsSql = NOW_SECONDS_SQL[db.dialect];
    this.#db = db;
    this.#name = name;
    this.#calls = calls;
    this.#rateCalls = new SqlCalls(db, name, ratesStatements(db.dialect, name), mayMigrate);
    this.#workers = openTable("workers");
    this.#minutes = openTable("minutes");
    this.#pauses = openTable("pauses");
    this.#counters = openTable("counters");
  }

  get "~hasHungCalls"(): boolean {
    return this.#calls.hasHungCalls || this.#rateCalls.hasHungCalls;
  }

  /** Identifies the server, so that callers may share calls. Unknown if a pool may route them. */
  get place(): object | undefined {
    return hasOneDatabase(this.#db) ? this : undefined;
  }

  async report(report: WorkerReport, signal: AbortSignal): Promise<readonly string[]> {
    const { row, nowMs, untilMs, counts } = report;
    if (Math.abs(nowMs - this.#purgedAtMs) >= PURGE_INTERVAL_MS) await this.#purge(nowMs, signal);
    const id = bytesOf(report.id);
    const minutes = await this.#minuteRows(counts);
    return await this.#calls.write(signal, async (tx) => {
      if (row === null) await this.#workers.delete(tx, [id]);
      else await this.#workers.write(tx, [{ id, data: bytesOf(row), expires_at: untilMs }]);
      await this.#minutes.write(tx, minutes, ["handled", "failed"]);
      return idsOf(await queryStoreRows(tx, `SELECT id FROM ${this.#pauses.name}`)).map(textOf);
    });
  }

  async now(signal: AbortSignal): Promise<number | undefined> {
    if (this.#nowSecondsSql === undefined) return undefined;
    const [row] = await this.#select(`SELECT ${this.#nowSecondsSql} AS seconds`, [], signal);
    return Number(row!["seconds"]) * 1_000;
  }

  async workers(nowMs: number, signal: AbortSignal): Promise<readonly string[]> {
    const sql = `SELECT data FROM ${this.#workers.name} WHERE expires_at > ?`;
    return (await this.#select(sql, [nowMs], signal)).map((row) => textOf(row["data"]));
  }

  async minutes(
    queue: string,
    sinceMs: number,
    signal: AbortSignal,
  ): Promise<readonly MinuteCount[]> {
    const sql = `SELECT minute_at, handled, failed FROM ${this.#minutes.name} ` +
      "WHERE id > ? AND id < ? AND minute_at >= ? ORDER BY minute_at";
    const key = await this.keyOf(queue);
    // Each id is the queue's key followed by ASCII digits, which sort below 0xff.
    const rows = await this.#select(sql, [key, Uint8Array.of(...key, 0xff), sinceMs], signal);
    return rows.map((row) => ({
      minuteMs: Number(row["minute_at"]),
      handled: Number(row["handled"]),
      failed: Number(row["failed"]),
    }));
  }

  setPause(queue: string, note: string | null, signal: AbortSignal): Promise<boolean> {
    const id = bytesOf(queue);
    return this.#calls.write(signal, async (tx) => {
      const wasPaused = await this.#pauses.delete(tx, [id]) > 0;
      if (note !== null) await this.#pauses.write(tx, [{ id, note: bytesOf(note) }]);
      return wasPaused;
    });
  }

  async pauses(signal: AbortSignal): Promise<readonly StoredPause[]> {
    const rows = await this.#select(`SELECT id, note FROM ${this.#pauses.name}`, [], signal);
    return rows.map(({ id, note }) => ({ queue: textOf(id), note: textOf(note) }));
  }

  change(
    changes: readonly CounterChange[],
    nowMs: number,
    signal: AbortSignal,
  ): Promise<readonly number[]> {
    const keys = [...new Set(changes.map(({ key }) => key))];
    const counterRow = (key: string, total: number): NewRow => ({
      id: bytesOf(key),
      total,
      expires_at: nowMs + KEPT_MS,
    });
    return this.#calls.write(signal, async (tx) => {
      // Only an existing row can be locked, so first create missing counters by adding 0 to each.
      await this.#counters.write(tx, keys.map((key) => counterRow(key, 0)), ["total"]);
      const rows = await this.#counters.lock(tx, keys.map(bytesOf), "total", "wait");
      const totals = new Map(rows.map(({ id, total }) => [textOf(id), Number(total)]));
      const totalsAfterEachChange = changes.map(({ key, by }) => {
        totals.set(key, by === null ? 0 : Math.max(0, totals.get(key)! + by));
        return totals.get(key)!;
      });
      const updatedRows = keys.map((key) => counterRow(key, totals.get(key)!));
      await this.#counters.write(tx, updatedRows.filter(({ total }) => total !== 0));
      await this.#counters.delete(tx, idsOf(updatedRows.filter(({ total }) => total === 0)));
      return totalsAfterEachChange;
    });
  }

  rateLimits(clock?: Clock): RateLimitStore {
    return companionRateStore(stepInTable(this.#rateCalls, this.#db.dialect, this.#name), clock);
  }

  /** Sums the counts by queue and minute. An id is the queue's key, then the minute in digits. */
  async #minuteRows(counts: WorkerReport["counts"]): Promise<NewRow[]> {
    const rows: NewRow[] = [];
    for (const group of Map.groupBy(counts, (c) => `${c.minuteMs} ${c.queue}`).values()) {
      const { queue, minuteMs } = group[0]!;
      rows.push({
        id: Uint8Array.of(...await this.keyOf(queue), ...bytesOf(`${minuteMs}`)),
        minute_at: minuteMs,
        handled: group.reduce((sum, { handled }) => sum + handled, 0),
        failed: group.reduce((sum, { failed }) => sum + failed, 0),
        expires_at: minuteMs + KEPT_MS,
      });
    }
    return rows;
  }

  /** Deletes a batch of expired rows per table. If more may remain, the next report continues. */
  async #purge(nowMs: number, signal: AbortSignal): Promise<void> {
    let isDone = true;
    for (const table of [this.#workers, this.#minutes, this.#counters]) {
      const sql = `SELECT id FROM ${table.name} WHERE expires_at < ? LIMIT ${MAX_PURGED_ROWS}`;
      const ids = idsOf(await this.#select(sql, [nowMs], signal));
      if (ids.length === 0) continue;
      isDone &&= ids.length < MAX_PURGED_ROWS;
      await this.#calls.write(signal, async (tx) => {
        // Check the expiry again under the lock, because a row may have been refreshed meanwhile.
        const rows = await table.lock(tx, ids, "expires_at", "skip");
        await table.delete(tx, idsOf(rows.filter((row) => Number(row["expires_at"]) < nowMs)));
      });
    }
    if (isDone) this.#purgedAtMs = nowMs;
  }

  #select(
    sql: string,
    values: readonly SqlValue[],
    signal: AbortSignal,
  ): Promise<readonly SqlRow[]> {
    return this.#calls.read(signal, (db) => queryStoreRows(db, sql, values));
  }
}
