/**
 * A database and a broker for an outbox, by name and URL, as a test and the programs that it starts both open them.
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

/** A client of a database. */
export type Kind = "postgres" | "pg" | "mysql2" | "sqlite";

/** An open database with an outbox in it. */
export interface OutboxDatabase extends OpenDatabase {
  readonly db: SqlExecutor<unknown>;
  readonly store: SqlOutboxStore;
}

/** Opens a database; `url` is a path for SQLite. */
export async function openOutbox(kind: Kind, url: string, table: string): Promise<OutboxDatabase> {
  const opened = kind === "sqlite" ? await openSqlite(url) : CLIENT_OPENERS[kind](url);
  const make = kind === "sqlite" ? sqliteStore : kind === "mysql2" ? mysqlStore : postgresStore;
  return { ...opened, db: opened.executor, store: make(opened.client, { table }) };
}

/** A client of the broker. */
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
