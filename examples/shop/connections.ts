/**
 * The database and the broker, by their URLs. In your copy, keep the ones that you use.
 *
 * @module
 */

import { memory, type Transport } from "@bq/core";
import { postgresStore, sqliteStore, type SqlOutboxStore } from "@bq/core/outbox";
import { postgresExecutor, type SqlExecutor, sqliteExecutor } from "@bq/core/sql";

/** An open database. */
export interface Database {
  readonly db: SqlExecutor;
  readonly companionDb: SqlExecutor;
  readonly outboxStore: SqlOutboxStore;
  readonly close: () => void | Promise<void>;
}

/** Opens PostgreSQL, or SQLite in memory when there is no URL. */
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
    // The store gets the client itself, so that a commit wakes the relay.
    outboxStore: postgresStore(sql),
    async close() {
      await Promise.all([sql.end(), companionSql.end()]);
    },
  };
}

/** Returns the transport of a URL, or memory when there is none. */
export async function transportOf(url?: string): Promise<Transport> {
  if (!url) return memory();
  if (url.startsWith("redis")) return (await import("@bq/redis")).redis(url);
  if (url.startsWith("amqp")) return (await import("@bq/rabbitmq")).rabbitmq(url);
  throw new Error("BQ_URL must be a URL of Redis or RabbitMQ; add other brokers to connections.ts");
}
