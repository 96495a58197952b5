/**
 * Opens a store of rate limits by its URL, and checks grants against a limit without relying on speed.
 *
 * @module
 */

import { Redis as Ioredis } from "ioredis";
import {
  type RateLimitStore,
  redisRateLimitStore,
  sqlRateLimitStore,
} from "../../../features/rate_limit/mod.ts";
import { CLIENT_OPENERS, openSqlite } from "../../fixtures/databases.ts";

/** Where a store is. */
export interface StorePlace {
  readonly client: "redis" | keyof typeof CLIENT_OPENERS | "sqlite";
  /** A URL, or the path of a file. */
  readonly url: string;
  /** The table, or the prefix of the keys. */
  readonly table: string;
}

/** Opens a store, and makes its table. */
export async function openStore(
  { client, url, table }: StorePlace,
): Promise<{ store: RateLimitStore; close(): unknown }> {
  if (client === "redis") {
    const connection = new Ioredis(url).on("error", () => {}); // a server that is killed
    const store = redisRateLimitStore(connection, { prefix: `${table}:` });
    return { store, close: () => connection.disconnect() };
  }
  const { executor, close } = client === "sqlite"
    ? await openSqlite(url)
    : CLIENT_OPENERS[client](url);
  const store = sqlRateLimitStore(executor, { table });
  await store.migrate();
  return { store, close };
}

/** Starts that a store granted at some time between a call and its answer, by the clock of this machine. */
export interface Granted {
  readonly askedAtMs: number;
  readonly answeredAtMs: number;
  readonly taken: number;
}

/** Returns a store that also writes each grant to `grants`. */
export function recordingStore(store: RateLimitStore, grants: Granted[]): RateLimitStore {
  return {
    async take(name, request) {
      const askedAtMs = Date.now();
      const grant = await store.take(name, request);
      if (grant.taken > 0) grants.push({ askedAtMs, answeredAtMs: Date.now(), taken: grant.taken });
      return grant;
    },
  };
}

/** Returns the number of starts of some grants. */
export function startsOf(grants: readonly Granted[]): number {
  return grants.reduce((sum, { taken }) => sum + taken, 0);
}

/** Returns the most starts that were surely granted within one span. A slow machine can only lower it. */
export function maxStartsWithin(spanMs: number, grants: readonly Granted[]): number {
  const from = (startMs: number): Granted[] =>
    grants.filter((one) => one.askedAtMs >= startMs && one.answeredAtMs < startMs + spanMs);
  return Math.max(0, ...grants.map(({ askedAtMs }) => startsOf(from(askedAtMs))));
}
