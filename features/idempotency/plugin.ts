/**
 * The plugin that lets each message be handled once.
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
 * Creates a plugin for `bq.use` that skips duplicates. When a handler returns, it stores the
 * message's `meta.id`, and later messages with that id are acknowledged without a run. Give each
 * service its own store, or one skips the messages that another has handled.
 *
 * A worker that dies before the id is stored leaves a message that runs again.
 * {@linkcode withTransaction} prevents that for writes to a database. A return counts as a success
 * even after `ctx.signal` has aborted, so throw at an abort.
 *
 * While a duplicate is running or the store is down, a message waits without using an attempt. Each
 * version of a cancelable message runs once, and a message without a usable id always runs.
 *
 * @param store Where claims and marks are kept.
 * @param options Times and hooks.
 * @returns The plugin. Register it after tracing, and before plugins that do expensive work.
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
