/**
 * The clients of D1, Neon and libSQL. They commit each statement or batch by itself, so they serve a store, but are
 * no transaction to publish into.
 *
 * @module
 */

import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "../internal/sql/mod.ts";
import { numbered } from "../internal/sql/placeholders.ts";

interface D1Client {
  prepare(sql: string): {
    bind(...values: SqlValue[]): {
      all(): Promise<{ results: SqlRow[]; meta: { changes: number } }>;
    };
  };
}

interface NeonClient {
  query(
    sql: string,
    values: SqlValue[],
    options: { fullResults: true; arrayMode: false },
  ): Promise<{ rows: SqlRow[]; rowCount: number | null }>;
}

interface LibsqlClient {
  execute(
    statement: { sql: string; args: SqlValue[] },
  ): Promise<{ rows: SqlRow[]; rowsAffected: number }>;
}

type BatchClientName = "D1" | "Neon" | "libSQL";

type Run = (
  client: unknown,
  sql: string,
  values: SqlValue[],
) => Promise<{ rows: SqlRow[]; changed: number }>;

const RUN: Readonly<Record<BatchClientName, Run>> = {
  async D1(client, sql, values) {
    const { results, meta } = await (client as D1Client).prepare(sql).bind(...values).all();
    return { rows: results, changed: meta.changes };
  },
  async Neon(client, sql, values) {
    const options = { fullResults: true, arrayMode: false } as const;
    const { rows, rowCount } = await (client as NeonClient).query(numbered(sql), values, options);
    return { rows, changed: rowCount ?? 0 };
  },
  async libSQL(client, sql, args) {
    const { rows, rowsAffected } = await (client as LibsqlClient).execute({ sql, args });
    return { rows, changed: rowsAffected };
  },
};

/** Recognises one of the three clients by its methods. A runner is never one, whatever else it has. */
export function batchClientName(dialect: SqlDialect, given: unknown): BatchClientName | undefined {
  const client: Readonly<Record<string, unknown>> = Object(given);
  const has = (...names: string[]): boolean =>
    names.every((name) => typeof client[name] === "function");
  if (client["dialect"] !== undefined) return undefined;
  if (dialect === "postgres") {
    // `postgres` and `Bun.sql` are template tags too, and their users may add methods.
    const isOtherTag = typeof given === "function" && !has("begin") && !has("savepoint");
    return isOtherTag && has("query", "unsafe", "transaction") ? "Neon" : undefined;
  }
  if (dialect !== "sqlite" || !has("batch")) return undefined;
  // A synchronous database may have `batch` too, but only D1 has sessions.
  if (has("prepare")) return has("withSession") || has("getBookmark") ? "D1" : undefined;
  return has("execute", "executeMultiple") ? "libSQL" : undefined;
}

/** Makes a runner of one of the three clients; returns undefined for anything else. */
export function batchClientRunner(dialect: SqlDialect, given: unknown): SqlRunner | undefined {
  const name = batchClientName(dialect, given);
  if (name === undefined) return undefined;
  const run = RUN[name];
  return {
    dialect,
    query: async (sql, values = []) => (await run(given, sql, [...values])).rows,
    execute: async (sql, values = []) => (await run(given, sql, [...values])).changed,
  };
}
