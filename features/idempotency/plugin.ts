/**
 * The plug-in that lets each message be handled once.
 *
 * @module
 */

import { type Middleware, ownMiddleware, type Plugin } from "../../runtime/api/plugin.ts";
import { repeatCheck } from "../../runtime/api/repeated_plugins.ts";
import { claimed } from "./claims.ts";
import { checkStore, type IdempotentOptions, resolveOptions } from "./options.ts";
import { watchRepeat } from "./repeated.ts";
import type { ClaimingStore } from "./store.ts";

/** The methods that a store must have beside those of the contract. */
export const CLAIMING: readonly string[] = [
  "seen",
  "remember",
  "forget",
  "claim",
  "extend",
  "release",
];

/**
 * Handles each message once, by its `meta.id`, and a cancelable one once in each version. The
 * message is claimed before the handler and marked after it; a failure releases it for the next
 * attempt. A duplicate is acknowledged without the handler. While another delivery has the claim, a
 * message waits in its worker, without a handler slot and without using an attempt.
 * A message without a usable id is handled. When the store does not answer the claim,
 * the worker backs off and uses no attempt.
 *
 * The handler's effect and the mark are two writes, so a worker that dies between them leaves a
 * message that is handled again when its claim expires. {@linkcode withTransaction} makes them
 * atomic.
 *
 * A handler that returns is marked, even after `ctx.signal` has aborted. So at an abort, throw.
 *
 * @param store Where claims and marks are kept.
 * @param options Times and hooks.
 * @returns The plug-in. Register it after tracing, and before plug-ins that do expensive work.
 * @throws {BabelQueueError} `invalid_option` for something that is not a store, or a wrong option.
 *
 * @example A duplicate is handled once
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { idempotent, InMemoryStore } from "@bq/core/idempotency";
 * import assert from "node:assert/strict";
 *
 * const duplicates: string[] = [];
 * const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
 * bq.use(idempotent(new InMemoryStore(), {
 *   ttlMs: 7 * 86_400_000,
 *   onDuplicate: (ctx) => void duplicates.push(ctx.messageId),
 * }));
 * bq.handle("urn:babel:orders:created", () => {});
 * const id = await bq.publish("urn:babel:orders:created", {});
 * for await (const { body } of bq.peek("orders")) await bq.publishRaw("orders", body);
 * await bq.consume({ waitMs: 0 });
 * await bq.close();
 * assert.deepEqual(duplicates, [id]);
 * ```
 */
// Contract: C206–C212, C216.
export function idempotent(store: ClaimingStore, options: IdempotentOptions = {}): Plugin {
  checkStore(store, CLAIMING);
  const resolved = resolveOptions(options);
  const handle: Middleware = ownMiddleware((ctx, next) =>
    claimed(store, resolved, ctx, () => next(), handle)
  );
  return {
    name: "idempotency",
    handle,
    ...repeatCheck({
      factory: "idempotent",
      setup: store,
      watch: (own, earlier, report) => watchRepeat(own, earlier, resolved, report),
    }),
  };
}
