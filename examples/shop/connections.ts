/**
 * Opens the shop's database. If you copy this example, keep only the branch that you use.
 *
 * @module
 */

import { postgresStore, sqliteStore, type SqlOutboxStore } from "@bq/core/outbox";
import { postgresExecutor, type SqlExecutor, sqliteExecutor } from "@bq/core/sql";

/** The shop's connections to its database. `ShopOptions` in `shop.ts` explains their roles. */
export interface Database {
  readonly db: SqlExecutor;
  readonly companionDb: SqlExecutor;
  readonly outboxStore: SqlOutboxStore;
  readonly close: () => void | Promise<void>;
}

/** Opens the PostgreSQL database at `url`, or an in-memory SQLite database if there is no URL. */
export async function openDatabase(url?: string): Promise<Database> {
  if (!url) {
    const { DatabaseSync } = await import("node:sqlite");
    const sqlite = new DatabaseSync(":memory:");
    const db = sqliteExecutor(sqlite);
    return { db, companionDb: db, outboxStore: sqliteStore(db), close: () => sqlite.close() };
  }
  const { default: postgres } = await import("postgres");
  const sql = postgres(url, { onnotice: () => {} });
  const companionSql = postgres(url, { onnotice: () => {}, max: 4 });
  return {
    db: postgresExecutor(sql),
    companionDb: postgresExecutor(companionSql),
    // Pass the client itself, not an executor, so that a commit can wake the relay with `NOTIFY`.
    outboxStore: postgresStore(sql),
    async close() {
      await Promise.all([sql.end(), companionSql.end()]);
    },
  };
}
