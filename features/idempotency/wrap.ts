/**
 * Implements `wrap`, the simple form of deduplication that the cross-language contract defines:
 * check the store, run the handler, and then _mark_ the message as handled.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { catchRejection, orUndefined } from "../../core/thrown.ts";
import { isWorkerContext } from "../../runtime/api/context.ts";
import { tagAsOutage } from "../../runtime/delivery/outage.ts";
import { isMessageFault } from "./message_faults.ts";
import { checkStore } from "./options.ts";
import { isUsableId, keyOfMessage, type Store } from "./store.ts";
import { isMarked } from "./versions.ts";

/** Options of {@linkcode wrap}. */
export interface WrapOptions {
  /**
   * How long a handled message is remembered, in milliseconds; 0 means forever.
   *
   * @default {0}
   */
  readonly ttlMs?: number;
  /**
   * Called when a handled message could not be recorded in the store.
   *
   * @default {not set}
   */
  readonly onRememberError?: (messageId: string, error: unknown) => void;
}

/**
 * Wraps a handler that takes an envelope, so that it skips messages that the store has marked as
 * handled. This is the form of deduplication that the cross-language contract defines.
 *
 * Unlike {@linkcode idempotent}, it does not claim messages, so two concurrent deliveries both run
 * the handler. If the store fails, it rejects with that error; a worker then backs off and uses no
 * attempt.
 *
 * @param store The store of handled ids.
 * @param handler The handler.
 * @param options How long marks are kept, and a hook for failed writes.
 * @returns A handler that returns undefined for a duplicate, without calling `handler`. It
 *   rejects with `invalid_option` if a worker calls it directly, with data instead of an envelope.
 * @throws {BabelQueueError} `invalid_option` if `store` is not a store.
 *
 * @example A handler of envelopes
 * ```ts
 * import { InMemoryStore, wrap } from "@bq/core/idempotency";
 * import assert from "node:assert/strict";
 *
 * let runs = 0;
 * const once = wrap(new InMemoryStore(), () => ++runs);
 * assert.equal(await once({ meta: { id: "a" } }), 1);
 * assert.equal(await once({ meta: { id: "a" } }), undefined);
 * ```
 */
// Skips a seen id, remembers a success, and takes no lock. Contract: C208–C212.
export function wrap<E extends { readonly meta?: unknown }, R>(
  store: Store,
  handler: (envelope: E) => R | Promise<R>,
  options: WrapOptions = {},
): (envelope: E) => Promise<R | undefined> {
  checkStore(store, ["seen", "remember", "forget"]);
  const { ttlMs = 0, onRememberError } = options;
  return async (envelope, ...otherArguments: unknown[]) => {
    const id = (envelope?.meta as { readonly id?: unknown } | null | undefined)?.id;
    if (!isUsableId(id)) {
      if ([envelope, ...otherArguments].some((value) => isWorkerContext(Object(value)))) {
        throw new BabelQueueError(
          "invalid_option",
          "Cannot deduplicate with 'wrap': it needs an envelope, but a worker passes a message's " +
            "data and context. Register the plain handler, and add bq.use(idempotent(store))",
        );
      }
      return await handler(envelope);
    }
    const key = keyOfMessage(id, envelope.meta);
    try {
      if (await isMarked(store, key)) return undefined;
    } catch (error) {
      // `tagAsOutage` tags the error, so that a worker backs off instead of using an attempt.
      if (!isMessageFault(error)) {
        tagAsOutage(error, `check the idempotency store for message '${id}'`);
      }
      throw error;
    }
    const result = await handler(envelope);
    try {
      await store.remember(key, ttlMs);
    } catch (error) {
      orUndefined(() => catchRejection("onRememberError", onRememberError?.(id, error)));
    }
    return result;
  };
}
