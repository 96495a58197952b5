/**
 * Gives the rate limits that are `shared` a store on the companion's connection.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { type Book, bookOf, withBook } from "../../../runtime/api/booking.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import type { Names } from "../store/names.ts";
import type { CompanionStore } from "../store/store.ts";

/** Implements `WorkerLink.rateLimits`. A limit counts apart for each broker and queue prefix. */
export function sharedRateLimits(
  store: CompanionStore,
  { scope }: Names,
  clock: Clock,
): () => RateLimitStore {
  let scoped: RateLimitStore | undefined;
  return () => {
    scoped ??= withScope(store.rateLimits?.(clock), scope);
    if (scoped) return scoped;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot set option 'rateLimit.shared': the companion's store (${store.name}) has no ` +
        "rateLimits() method. Implement it, or give the limit a 'store' instead",
    );
  };
}

function withScope(limits: RateLimitStore | undefined, scope: string): RateLimitStore | undefined {
  if (!limits) return undefined;
  const book: Book = async ({ windows, messages }, signal) => {
    const scoped = windows.map((window) => ({ ...window, name: scope + window.name }));
    return await bookOf(limits)?.({ windows: scoped, messages }, signal);
  };
  return {
    take: withBook((name, request) => limits.take(scope + name, request), book),
    ...(limits.pause && { pause: async (name, forMs) => await limits.pause!(scope + name, forMs) }),
  };
}
