/**
 * BabelQueue for Deno, Bun, Node and the edge: publish and handle messages in a format that other
 * languages share, on the broker you already run.
 *
 * Most programs need no more than these twenty names:
 *
 * - The client: {@linkcode BabelQueue} and {@linkcode BabelQueueOptions}.
 * - A transport for tests: {@linkcode memory}. Each broker has its own entry point.
 * - Publishing: {@linkcode defineMessage}, {@linkcode PublishOptions} and {@linkcode Envelope}.
 * - Handling: {@linkcode Handler}, {@linkcode HandlerContext}, {@linkcode HandleOptions} and
 *   {@linkcode Middleware}.
 * - Errors that a handler throws: {@linkcode NonRetriableError}, {@linkcode RetryAfterError},
 *   {@linkcode DeferError}, {@linkcode RateLimitError} and {@linkcode DependencyError}.
 * - Errors that a program catches: {@linkcode BabelQueueError} and
 *   {@linkcode PublishUncertainError}.
 * - Watching a worker: {@linkcode BabelQueueEvent}, {@linkcode logEvents} and {@linkcode monitor}.
 *
 * @example Publish and handle
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => {
 *   assert.equal(order.order_id, 1042);
 * });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * assert.equal((await bq.consume()).handled, 1);
 * await bq.close();
 * ```
 *
 * @module
 */

export * from "./core/mod.ts";
export {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  type BatchHandler,
  type BatchItem,
  type ConsumeOptions,
  type ConsumeResult,
  defineMessage,
  describeEvent,
  type HandleOptions,
  type Handler,
  type HandlerContext,
  type Health,
  type MessageDefinition,
  type Middleware,
  type Plugin,
  type PublishContext,
  type PublishItem,
  type PublishOptions,
  RateLimitError,
  type RunOptions,
  type ScheduleOptions,
  type ScheduleRule,
  type WarningCode,
} from "./runtime/mod.ts";
export { memory, MemoryStore } from "./transports/memory/mod.ts";
export { logEvents, monitor } from "./features/watch/mod.ts";
export * from "./internal/compat/root.ts";
