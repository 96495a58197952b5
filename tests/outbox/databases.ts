/**
 * Opens an outbox's database and broker from plain strings, so that a test and its child processes
 * can open the same ones.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent } from "../../mod.ts";
import type { Clock } from "@bq/core/transport";
import {
  mysqlStore,
  postgresStore,
  type SqlExecutor,
  sqliteStore,
  type SqlOutboxStore,
} from "../../outbox/mod.ts";
import { redis } from "../../transports/redis/mod.ts";
import { CLIENT_OPENERS, type OpenDatabase, openSqlite } from "../fixtures/databases.ts";

/** The name of a database driver. */
export type Kind = "postgres" | "pg" | "mysql2" | "sqlite";

/** An open database with an outbox in it. */
export interface OutboxDatabase extends OpenDatabase {
  readonly db: SqlExecutor<unknown>;
  readonly store: SqlOutboxStore;
}

/** Opens a database; `url` is a path for SQLite. */
export async function openOutbox(kind: Kind, url: string, table: string): Promise<OutboxDatabase> {
  const opened = kind === "sqlite" ? await openSqlite(url) : CLIENT_OPENERS[kind](url);
  const createStore = kind === "sqlite"
    ? sqliteStore
    : kind === "mysql2"
    ? mysqlStore
    : postgresStore;
  return { ...opened, db: opened.executor, store: createStore(opened.client, { table }) };
}

/** Creates a client for database 0 of the Redis server at `url`. */
export function openBroker(
  url: string,
  queue: string,
  onEvent: (event: BabelQueueEvent) => void = () => {},
  clock?: Clock,
): BabelQueue {
  return new BabelQueue(redis(`${url}/0`), {
    queue,
    onEvent,
    ...(clock === undefined ? {} : { clock }),
  });
}
