/**
 * Opens the stores of `features/rate_limit/` for tests, and records their grants, so that a test
 * can check a limit without depending on the machine's speed.
 *
 * A _start_ is permission for one message to begin. A _grant_ is the starts that one `take()` gets.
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

/** Which client to use for a store, and where the store keeps its data. */
export interface StoreLocation {
  readonly client: "redis" | keyof typeof CLIENT_OPENERS | "sqlite";
  /** A URL, or the path of a SQLite file. */
  readonly url: string;
  /** The SQL table, or the Redis key prefix. */
  readonly table: string;
}

/** Opens a store, and creates its table if it uses SQL. */
export async function openStore(
  { client, url, table }: StoreLocation,
): Promise<{ store: RateLimitStore; close(): unknown }> {
  if (client === "redis") {
    // Connection errors are expected, because some tests kill the server.
    const connection = new Ioredis(url).on("error", () => {});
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

/** A grant made at some time between `askedAtMs` and `answeredAtMs`, by this machine's clock. */
export interface RecordedGrant {
  readonly askedAtMs: number;
  readonly answeredAtMs: number;
  readonly taken: number;
}

/** Wraps a store, and appends each grant of at least one start to `grants`. */
export function recordingStore(store: RateLimitStore, grants: RecordedGrant[]): RateLimitStore {
  return {
    async take(name, request) {
      const askedAtMs = Date.now();
      const grant = await store.take(name, request);
      if (grant.taken > 0) grants.push({ askedAtMs, answeredAtMs: Date.now(), taken: grant.taken });
      return grant;
    },
  };
}

/** Returns the total number of starts in the grants. */
export function countStarts(grants: readonly RecordedGrant[]): number {
  return grants.reduce((sum, { taken }) => sum + taken, 0);
}

/**
 * Returns the maximum number of starts granted in any period of `spanMs`. A grant counts only if
 * its whole call lies within the period, so a slow machine can only lower the result.
 */
export function maxStartsWithin(spanMs: number, grants: readonly RecordedGrant[]): number {
  const grantsInSpanFrom = (startMs: number): RecordedGrant[] =>
    grants.filter((grant) => grant.askedAtMs >= startMs && grant.answeredAtMs < startMs + spanMs);
  return Math.max(0, ...grants.map(({ askedAtMs }) => countStarts(grantsInSpanFrom(askedAtMs))));
}
