/**
 * Lets a `withTransaction` handler write through Prisma. Copy this file into your project, and
 * create the store with `sqlStore(prismaExecutor(prisma), { schema: "bq" })`.
 *
 * It is for PostgreSQL, with Prisma 6.19 or 7.10 on `@prisma/adapter-pg`. It treats every `?` in
 * `tx.query` and `tx.execute` as a placeholder, even inside quotes.
 *
 * @module
 */

import type { SqlExecutor, SqlRunner } from "@bq/core/sql";

interface RawQueries {
  $queryRawUnsafe<Rows>(sql: string, ...values: unknown[]): Promise<Rows>;
  $executeRawUnsafe(sql: string, ...values: unknown[]): Promise<number>;
}

interface Client<Tx> extends RawQueries {
  $transaction<T>(
    work: (tx: Tx) => Promise<T>,
    options: { timeout: number },
  ): Promise<T>;
}

// Prisma's default of 5 s would roll back a slower handler.
const TIMEOUT_MS = 30 * 60_000;

function numbered(sql: string): string {
  let count = 0;
  return sql.replaceAll("?", () => `$${++count}`);
}

function runnerOf(db: RawQueries): SqlRunner {
  return {
    dialect: "postgres",
    query: (sql, values = []) => db.$queryRawUnsafe(numbered(sql), ...values),
    execute: (sql, values = []) => db.$executeRawUnsafe(numbered(sql), ...values),
  };
}

/** Creates an executor whose transactions have a Prisma transaction as their `client`. */
export function prismaExecutor<Tx extends RawQueries>(
  prisma: Client<Tx>,
): SqlExecutor<Tx> {
  return {
    ...runnerOf(prisma),
    transaction: (work, { idleTimeoutMs } = {}) =>
      prisma.$transaction(async (client) => {
        if (idleTimeoutMs !== undefined) {
          // Frees the locks if the worker's machine disappears.
          await client.$executeRawUnsafe(
            "SET LOCAL idle_in_transaction_session_timeout = " +
              Math.ceil(idleTimeoutMs),
          );
        }
        return await work({ ...runnerOf(client), client });
      }, { timeout: TIMEOUT_MS }),
  };
}
