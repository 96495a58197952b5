/**
 * Fills an outbox, and counts the rows that a database reads.
 *
 * @module
 */

import type { SqlRunner } from "../../outbox/mod.ts";

/** Inserts up to 10,000 rows. `key` and `status` are SQL, and may use the row's number `n`. */
export function insertRows(
  db: SqlRunner,
  table: string,
  count: number,
  key: string,
  status = "'pending'",
): Promise<unknown> {
  const digitSelects = Array.from({ length: 10 }, (_, digit) => `SELECT ${digit} AS d`);
  const digits = `(${digitSelects.join(" UNION ALL ")})`;
  const numbers = "SELECT a.d + 10 * b.d + 100 * c.d + 1000 * e.d AS n " +
    `FROM ${digits} a, ${digits} b, ${digits} c, ${digits} e`;
  return db.execute(
    `INSERT INTO ${table} (queue, body, message_key, status) ` +
      `SELECT 'orders', '{}', ${key}, ${status} FROM (${numbers}) x WHERE n < ${count} ORDER BY n`,
  );
}

/** Counts the rows and index entries that this connection has read. Always 0 on SQLite. */
export async function countRowsRead(db: SqlRunner, table: string): Promise<number> {
  if (db.dialect === "sqlite") return 0;
  const rows = await db.query(
    db.dialect === "mysql"
      ? "SHOW SESSION STATUS WHERE Variable_name LIKE 'Handler_read%' OR Variable_name = 'Handler_icp_attempts'"
      : `SELECT pg_stat_get_xact_tuples_returned(oid) AS "Value" FROM pg_class WHERE relname LIKE '${table}%'`,
  );
  return rows.reduce((sum, row) => sum + Number(row["Value"]), 0);
}
