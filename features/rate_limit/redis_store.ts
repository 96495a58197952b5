/**
 * The rate limit store for Redis and Valkey. Each limit is one hash, which one script updates
 * atomically. It counts _starts_, or permissions for one message to begin; see `window.ts`.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import {
  createCommandSender,
  hasOneServer,
  type RedisStoreClient,
} from "../idempotency/redis_client.ts";
import type { BookingStore } from "../../runtime/api/booking.ts";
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
  // A function or a wrapper may choose the server by key, and a booking goes to its first key's.
  let mayHaveSeveralServers = !hasOneServer(client) && !HASH_TAG.test(prefix);
  // A booking is its own probe: a cluster refuses keys of different slots before the script runs.
  const probingStore: Required<BookingStore> = {
    ...store,
    async book(booking, signal) {
      try {
        return mayHaveSeveralServers ? undefined : await store.book.call(this, booking, signal);
      } catch (error) {
        if (!/CROSSSLOT|same (hash )?slot/i.test(messageOf(error))) throw error;
        mayHaveSeveralServers = true;
        return undefined;
      }
    },
  };
  return probingStore;
}
