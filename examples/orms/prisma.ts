/**
 * Adapts a Prisma transaction for the outbox. Copy this file into your project. It is for
 * PostgreSQL, with Prisma 6.19 or 7.10 on `@prisma/adapter-pg`.
 *
 * Inside `prisma.$transaction(async (tx) => …)`, call `outbox.publish(prismaRunner(tx), urn,
 * data)`.
 *
 * @module
 */

import type { SqlRunner } from "@bq/core/sql";

interface PrismaTransaction {
  $queryRawUnsafe<Rows>(sql: string, ...values: unknown[]): Promise<Rows>;
  $executeRawUnsafe(sql: string, ...values: unknown[]): Promise<number>;
}

function numbered(sql: string): string {
  let count = 0;
  return sql.replaceAll("?", () => `$${++count}`);
}

/** Wraps an open transaction, and throws if it is given anything else. */
export function prismaRunner(tx: PrismaTransaction): SqlRunner {
  // Prisma's client has $connect, and its transactions do not.
  if ("$connect" in tx) {
    throw new Error(
      "Cannot create a runner: this is the Prisma client, not a " +
        "transaction; pass the tx of prisma.$transaction",
    );
  }
  return {
    dialect: "postgres",
    query: (sql, values = []) => tx.$queryRawUnsafe(numbered(sql), ...values),
    execute: (sql, values = []) => tx.$executeRawUnsafe(numbered(sql), ...values),
  };
}
