/**
 * Adapts the _batch clients_ (Cloudflare D1, Neon and libSQL) to `SqlRunner`. These clients commit
 * each statement, or batch of statements, on its own. An outbox store can use them for its own
 * queries, but they cannot be passed to `outbox.publish` as a transaction.
 *
 * @module
 */

import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "../internal/sql/mod.ts";
import { numberPlaceholders } from "../internal/sql/placeholders.ts";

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

type RunStatement = (
  client: unknown,
  sql: string,
  values: SqlValue[],
) => Promise<{ rows: SqlRow[]; changed: number }>;

const RUN_STATEMENT_BY_CLIENT: Readonly<Record<BatchClientName, RunStatement>> = {
  async D1(client, sql, values) {
    const { results, meta } = await (client as D1Client).prepare(sql).bind(...values).all();
    return { rows: results, changed: meta.changes };
  },
  async Neon(client, sql, values) {
    const options = { fullResults: true, arrayMode: false } as const;
    const { rows, rowCount } = await (client as NeonClient).query(
      numberPlaceholders(sql),
      values,
      options,
    );
    return { rows, changed: rowCount ?? 0 };
  },
  async libSQL(client, sql, args) {
    const { rows, rowsAffected } = await (client as LibsqlClient).execute({ sql, args });
    return { rows, changed: rowsAffected };
  },
};

/**
 * Recognises a batch client by its methods. Returns undefined for any other value, including a
 * `SqlRunner`, which is identified by its `dialect` property.
 */
export function batchClientName(
  dialect: SqlDialect,
  candidate: unknown,
): BatchClientName | undefined {
  const client: Readonly<Record<string, unknown>> = Object(candidate);
  const hasMethods = (...names: string[]): boolean =>
    names.every((name) => typeof client[name] === "function");
  if (client["dialect"] !== undefined) return undefined;
  if (dialect === "postgres") {
    // Neon's client is a template tag function. So are the `postgres` and `Bun.sql` clients, and
    // users may add methods to them, so exclude those two by their `begin` or `savepoint` method.
    const mayBeNeonTag = typeof candidate === "function" && !hasMethods("begin") &&
      !hasMethods("savepoint");
    return mayBeNeonTag && hasMethods("query", "unsafe", "transaction") ? "Neon" : undefined;
  }
  if (dialect !== "sqlite" || !hasMethods("batch")) return undefined;
  // A synchronous SQLite driver may also have `prepare` and `batch`, but only D1 has sessions.
  if (hasMethods("prepare")) {
    return hasMethods("withSession") || hasMethods("getBookmark") ? "D1" : undefined;
  }
  return hasMethods("execute", "executeMultiple") ? "libSQL" : undefined;
}

/** Wraps a batch client in a runner. Returns undefined for any other value. */
export function batchClientRunner(dialect: SqlDialect, client: unknown): SqlRunner | undefined {
  const name = batchClientName(dialect, client);
  if (name === undefined) return undefined;
  const run = RUN_STATEMENT_BY_CLIENT[name];
  return {
    dialect,
    query: async (sql, values = []) => (await run(client, sql, [...values])).rows,
    execute: async (sql, values = []) => (await run(client, sql, [...values])).changed,
  };
}
