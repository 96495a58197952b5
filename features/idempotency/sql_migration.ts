/**
 * Creates the SQL idempotency store's table. It first checks what exists, because on a database
 * server, `IF NOT EXISTS` takes locks and requires ownership even when nothing is missing.
 *
 * @module
 */

import { runMigration, type SqlRunner } from "../../internal/sql/executor.ts";
import { quotedName } from "../../internal/sql/names.ts";
import {
  expiryIndexName,
  findExistingPostgresParts,
  mysqlTableExists,
  type TableName,
} from "../../internal/sql/store_table.ts";
import { MAX_ID_BYTES } from "./sql_text.ts";

/** Creates the table and index if missing, and adds `claimed_by` to a table from the Go SDK. */
export async function migrate(db: SqlRunner, name: TableName): Promise<void> {
  await runMigration(async () => {
    for (const statement of await pendingStatements(db, name)) await db.execute(statement);
  });
}

async function pendingStatements(db: SqlRunner, name: TableName): Promise<readonly string[]> {
  const { dialect } = db;
  const table = quotedName(dialect, name.table, name.schema);
  const indexName = expiryIndexName(name);
  const createTable = `CREATE TABLE IF NOT EXISTS ${table}`;
  switch (dialect) {
    case "postgres": {
      const existingParts = await findExistingPostgresParts(db, name, "claimed_by");
      const statementByPart = {
        table:
          `${createTable} (message_id TEXT PRIMARY KEY, created_at TIMESTAMPTZ NOT NULL DEFAULT now(), ` +
          "expires_at TIMESTAMPTZ NULL, claimed_by TEXT NULL)",
        // The Go SDK's table has no column for claims. Such a table exists only on PostgreSQL.
        column: `ALTER TABLE ${table} ADD COLUMN IF NOT EXISTS claimed_by TEXT NULL`,
        index: `CREATE INDEX IF NOT EXISTS ${indexName} ON ${table} (expires_at)`,
      };
      return Object.entries(statementByPart).filter(([part]) => !existingParts.has(part))
        .map(([, sql]) => sql);
    }
    case "mysql": {
      return await mysqlTableExists(db, name) ? [] : [
        // A binary column keeps ids distinct that differ only in case or by a trailing space.
        `${createTable} (message_id VARBINARY(${MAX_ID_BYTES}) NOT NULL PRIMARY KEY, ` +
        "created_at DATETIME(3) NOT NULL, expires_at DATETIME(3) NULL, " +
        `claimed_by VARCHAR(64) NULL, INDEX ${indexName} (expires_at))`,
      ];
    }
    case "sqlite":
      // In SQLite, `IF NOT EXISTS` only reads if the object exists, so no check is needed. The
      // schema qualifies the index's name, and not the table after `ON`.
      return [
        `${createTable} (message_id TEXT NOT NULL PRIMARY KEY, created_at INTEGER NOT NULL, ` +
        "expires_at INTEGER NULL, claimed_by TEXT NULL)",
        `CREATE INDEX IF NOT EXISTS ${quotedName(dialect, indexName, name.schema)} ` +
        `ON ${quotedName(dialect, name.table)} (expires_at)`,
      ];
  }
}
