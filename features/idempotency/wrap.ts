/**
 * The wrapper of the contract.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { outage } from "../../runtime/delivery/outage.ts";
import { isOfTheMessage } from "./message_faults.ts";
import { checkStore } from "./options.ts";
import { isUsableId, keyOfMessage, type Store } from "./store.ts";
import { isMarked } from "./versions.ts";

/** Options of {@linkcode wrap}. */
export interface WrapOptions {
  /**
   * Time for which a handled message is remembered, in milliseconds; 0 = forever.
   *
   * @default {0}
   */
  readonly ttlMs?: number;
  /**
   * Called when the mark of a handled message could not be written.
   *
   * @default {not set}
   */
  readonly onRememberError?: (messageId: string, error: unknown) => void;
}

/**
 * Wraps a handler that takes an envelope, so that it skips messages that the store has marked, as
 * in the contract.
 *
 * Unlike {@linkcode idempotent}, it does not claim messages, so two concurrent deliveries both run
 * the handler. If the store fails, it rejects with that error; a worker then backs off and uses no
 * attempt.
 *
 * @param store The store of handled ids.
 * @param handler The handler.
 * @param options The options of the marks.
 * @returns A handler that does nothing for a message that was handled, and then returns undefined.
 * @throws {BabelQueueError} `invalid_option` for something that is not a store.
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
// Contract: C208–C212.
export function wrap<E extends { readonly meta?: unknown }, R>(
  store: Store,
  handler: (envelope: E) => R | Promise<R>,
  options: WrapOptions = {},
): (envelope: E) => Promise<R | undefined> {
  checkStore(store, ["seen", "remember", "forget"]);
  const { ttlMs = 0, onRememberError } = options;
  return async (envelope) => {
    const id = (envelope?.meta as { readonly id?: unknown } | null | undefined)?.id;
    if (!isUsableId(id)) return await handler(envelope);
    const key = keyOfMessage(id, envelope.meta);
    try {
      if (await isMarked(store, key)) return undefined;
    } catch (error) {
      if (!isOfTheMessage(error)) outage(error, `ask the idempotency store for message '${id}'`);
      throw error;
    }
    const result = await handler(envelope);
    try {
      await store.remember(key, ttlMs);
    } catch (error) {
      orUndefined(() => onRememberError?.(id, error));
    }
    return result;
  };
}
