/**
 * Creates a companion from the URL of a Redis or PostgreSQL server, which a test may kill.
 *
 * @module
 */

import { type Companion, sqlCompanion } from "@bq/core/companion";
import { pgExecutor } from "@bq/core/sql";
import { redisCompanion } from "@bq/redis";
import pg from "pg";

/** Call `close` after the client has closed. */
export function companionAt(url: string): { companion: Companion; close?(): Promise<void> } {
  if (url.startsWith("redis")) return { companion: redisCompanion(url) };
  const pool = new pg.Pool({ connectionString: url }).on("error", () => {});
  return { companion: sqlCompanion(pgExecutor(pool)), close: () => pool.end() };
}
