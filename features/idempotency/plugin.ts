/**
 * The `idempotent` plugin, which skips duplicate messages. `claims.ts` implements its protocol.
 *
 * @module
 */

import { isWorkerContext } from "../../runtime/api/context.ts";
import { markBuiltInMiddleware, type Middleware, type Plugin } from "../../runtime/api/plugin.ts";
import { repeatCheck } from "../../runtime/api/repeated_plugins.ts";
import { runWithClaim } from "./claims.ts";
import { withKeyCheck } from "./encrypted_keys.ts";
import { identify, type Identity, withClearPayload } from "./identity.ts";
import { checkStore, type IdempotentOptions, resolveOptions } from "./options.ts";
import { watchRepeat } from "./repeat_watcher.ts";
import type { ClaimingStore } from "./store.ts";

/** The methods of a `ClaimingStore`: the three of `Store`, and three more for claims. */
export const CLAIMING_STORE_METHODS: readonly string[] = [
  "seen",
  "remember",
  "forget",
  "claim",
  "extend",
  "release",
];

/**
 * Creates a plugin for `bq.use` that skips duplicates. When a handler returns, it stores the
 * message's `meta.id`, and later messages with that id are acknowledged without a run.
 *
 * If the id was handled for another URN, queue or consumer group, the message is dead-lettered.
 * Give each service its own store, or say what a duplicate is with the option `key`.
 *
 * If a worker dies before the id is stored, the message runs again. {@linkcode withTransaction}
 * makes that safe for writes to a database. If a handler reads `ctx.signal` and returns after the
 * abort, it may have stopped early. Its retry is then dead-lettered, and a redrive runs it again.
 *
 * While a duplicate is running or the store is down, a message waits without using an attempt. Each
 * version of a cancelable message runs once, and a message without a usable id always runs.
 *
 * A waiting duplicate emits `deferred` and occupies no handler slot. The worker requeues it when
 * the worker is full, or normally after twice `leaseMs`. It waits up to an hour if requeuing would
 * use an attempt or break a key's order, but Kafka requeues early. `consume`, webhooks and Lambda
 * defer it immediately. If the worker crashes, SQS, Service Bus, Artemis and RabbitMQ quorum queues
 * count a delivery for the waiting duplicate too.
 *
 * @param store Records which messages are being handled (claims) and have been handled (marks).
 * @param options The key, durations and hooks.
 * @returns The plugin. Register it after tracing, and before plugins that do expensive work.
 * @throws {BabelQueueError} `invalid_option` if the store or an option is invalid.
 *
 * @example A duplicate is handled once
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { idempotent, InMemoryStore } from "@bq/core/idempotency";
 * import assert from "node:assert/strict";
 *
 * const duplicates: string[] = [];
 * const bq = new BabelQueue(memory(), { queue: "orders" });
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
// Deduplicates by `meta.id`, and claims before the handler runs. Contract: C206–C212, C216.
export function idempotent(store: ClaimingStore, options: IdempotentOptions = {}): Plugin {
  checkStore(store, CLAIMING_STORE_METHODS);
  const settings = resolveOptions(options);
  const handle: Middleware = markBuiltInMiddleware((ctx, next) => {
    try {
      const { key } = settings;
      const identity = identify(ctx, key);
      if (key && isWorkerContext(ctx) && !identity!.id.includes(ctx.messageId)) {
        ctx["~run"].hasSharedKey = true;
      }
      const work = (): Promise<void> => key ? withKeyCheck(ctx, key, next) : next();
      const runAs = (claimed: Identity | undefined): Promise<void> =>
        runWithClaim(store, settings, ctx, claimed, work, handle);
      if (identity?.gap === "empty") return withClearPayload(ctx, identity).then(runAs);
      return runAs(identity);
    } catch (error) {
      // The option `key` has failed, and a middleware reports a failure by rejecting.
      return Promise.reject(error);
    }
  });
  return {
    name: "idempotency",
    handle,
    // Warns if the plugin is added twice with stores that share claims, which blocks every message.
    ...repeatCheck({
      factory: "idempotent",
      setup: store,
      watch: (newStore, oldStores, report) => watchRepeat(newStore, oldStores, settings, report),
    }),
  };
}
