/**
 * BabelQueue for Deno, Bun, Node and the edge: publish and handle messages in a format that other
 * languages share, on the broker you already run.
 *
 * ## Most used
 *
 * Most programs need no more than these names:
 *
 * - The client: {@linkcode BabelQueue} and {@linkcode BabelQueueOptions}.
 * - A transport for tests: {@linkcode memory}. Each broker has its own entry point, and
 *   {@linkcode transportFor} chooses among them by URL.
 * - Publishing: {@linkcode defineMessage}, {@linkcode PublishOptions} and {@linkcode Envelope}.
 * - Handling: {@linkcode Handler}, {@linkcode HandlerContext}, {@linkcode HandleOptions} and
 *   {@linkcode Middleware}.
 * - Errors that a handler throws: {@linkcode NonRetriableError}, {@linkcode RetryAfterError},
 *   {@linkcode DeferError}, {@linkcode RateLimitError} and {@linkcode DependencyError}.
 * - Errors that a program catches: {@linkcode BabelQueueError} and
 *   {@linkcode PublishUncertainError}.
 * - Watching a worker: {@linkcode BabelQueueEvent}, {@linkcode logEvents} and {@linkcode monitor}.
 *
 * ## Low-level codec
 *
 * The client encodes and decodes messages for you. You need the codec only to work with raw
 * messages, for example in a tool or a transport. `@bq/core/codec` exports it without the client.
 *
 * - Create, encode and decode an envelope: {@linkcode EnvelopeCodec}, with {@linkcode Codec},
 *   {@linkcode MakeOptions} and {@linkcode DecodeOptions}.
 * - Validate a received body: {@linkcode readEnvelope}, with {@linkcode ReadOptions},
 *   {@linkcode EnvelopeReading}, {@linkcode Validation}, {@linkcode RejectReason} and
 *   {@linkcode Counting}.
 * - Create or reset a dead letter: {@linkcode annotate}, with {@linkcode AnnotateOptions}, and
 *   {@linkcode resetForRedrive}.
 *
 * @example Publish and handle
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders" });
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
  type DataOf,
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
  type TransportFactories,
  transportFor,
  type WarningCode,
} from "./runtime/mod.ts";
export { memory, MemoryStore } from "./transports/memory/mod.ts";
export { logEvents, monitor } from "./features/watch/mod.ts";
export type { Transport } from "./transports/kit/mod.ts";
