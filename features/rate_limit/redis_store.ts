/**
 * The rate limit store for Redis and Valkey. Each limit is one hash, which one script updates
 * atomically. It counts _starts_, or permissions for one message to begin; see `window.ts`.
 *
 * @module
 */

import { uuid } from "../../core/uuid.ts";
import {
  createCommandSender,
  hasOneServer,
  type RedisStoreClient,
} from "../idempotency/redis_client.ts";
import { type Book, type BookingWindow, bookOf, withBook } from "../../runtime/api/booking.ts";
import type { RateLimitStore } from "../../runtime/api/rate_limit_store.ts";
import { checkOptions, namePart } from "../../internal/util/option_checks.ts";
import { stepByScript } from "./script.ts";
import { createStore } from "./step.ts";

/** Options of {@linkcode redisRateLimitStore}. */
export interface RedisRateLimitStoreOptions {
  /**
   * The prefix of a key. Workers share a limit when they have the same prefix.
   *
   * @default {"bq:rate:"}
   */
  readonly prefix?: string;
}

/** Keys with the same hash tag are on the same server. */
const HASH_TAG = /^[^{]*\{[^}]+\}/;
const DEFAULT_PREFIX = "bq:rate:";
/** The chance that this many random keys are all on one of two servers is 1 in 65,536. */
const PROBE_LOOKS = 16;
/** How long the probe's only key exists. */
const PROBE_PAUSE_MS = 5_000;

/**
 * Counts message starts for rate limits in Redis, by the server's clock. Each limit's name has one
 * key, which expires when its last start no longer counts.
 *
 * @param client The client, or a function that sends a command. The store never closes it.
 * @param options How keys are named.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for an unsupported client or an invalid option.
 *
 * @example A limit over ioredis
 * ```ts ignore
 * import { Redis } from "ioredis";
 * import { redisRateLimitStore } from "@bq/core/rate-limit";
 *
 * await bq.run({ rateLimit: { max: 100, perMs: 1_000, store: redisRateLimitStore(new Redis()) } });
 * ```
 */
export function redisRateLimitStore(
  client: RedisStoreClient,
  options: RedisRateLimitStoreOptions = {},
): Required<RateLimitStore> {
  const send = createCommandSender(client);
  const { prefix = DEFAULT_PREFIX } = checkOptions(options, { prefix: namePart });
  const store = createStore(stepByScript(({ source }, names, stepJson) => {
    const keys = names.map((name) => prefix + name);
    return send(["EVAL", source, `${keys.length}`, ...keys, stepJson], keys[0]!);
  }));
  const hasHashTag = HASH_TAG.test(prefix);
  // A function or a wrapper may choose the server by key or by caller, which no probe can rule out.
  const mayBook = hasHashTag || hasOneServer(client);
  let probe: Promise<boolean> | undefined;
  const book = bookOf(store)!;
  const bookIfOnOneServer: Book = async (booking, signal) => {
    if (!mayBook) return undefined;
    const needsProbe = !hasHashTag && booking.windows.length > 1;
    if (needsProbe && !await (probe ??= keysShareServer(store.pause, book))) return undefined;
    return await book(booking, signal);
  };
  return { ...store, take: withBook(store.take, bookIfOnOneServer) };
}

/**
 * Pauses a window, and returns true if scripts with other first keys all see that pause. A proxy may
 * send a script to its first key's server, where the other keys then seem empty without any error.
 */
async function keysShareServer(
  pause: Required<RateLimitStore>["pause"],
  book: Book,
): Promise<boolean> {
  const newWindow = (): BookingWindow => ({ name: `>probe/${uuid()}`, max: 1, perMs: 1 });
  const paused = newWindow();
  try {
    await pause(paused.name, PROBE_PAUSE_MS);
    const results = await Promise.all(
      Array.from(
        { length: PROBE_LOOKS },
        () => book({ windows: [newWindow(), paused], messages: [] }),
      ),
    );
    return results.every((result) => result!.states[1]!.waitMs > 0);
  } catch {
    // A cluster refuses keys of different slots. Whatever the cause, `take` is safe, and reports
    // an error that lasts.
    return false;
  }
}
