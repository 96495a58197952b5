/**
 * The runtime: the client, and the types of its options, events and results.
 *
 * @module
 */

export { BabelQueue } from "./babel_queue.ts";
export type { BatchContext, BatchHandler, BatchItem } from "./batch_handler.ts";
export type {
  CircuitBreakerOptions,
  ConcurrencyOptions,
  FlowOptions,
  KeyedMessage,
  KeyOf,
  RateLimitOptions,
} from "./flow/options.ts";
export { RateLimitError } from "./flow/rate_limit_error.ts";
export type { RateLimitGrant, RateLimitRequest, RateLimitStore } from "./flow/store.ts";
export type { ConsumeOptions, ConsumeResult, RunOptions } from "./run_options.ts";
export type { Handler, HandlerContext } from "./context.ts";
export {
  type BabelQueueEvent,
  describeEvent,
  type DropReason,
  type EventSubject,
  type OutboxSubject,
  type PauseReason,
  type WarningCode,
} from "./events.ts";
export type { Health, QueueHealth } from "./health.ts";
export { defineMessage, type MessageDefinition, type StandardSchema } from "./message.ts";
export type {
  BabelQueueOptions,
  DeadLetterQueueOptions,
  RetryOptions,
  UnknownUrnStrategy,
} from "./options.ts";
export type { Middleware, Plugin, PublishChange, PublishContext } from "./plugin.ts";
export type {
  MessageOptions,
  PublishItem,
  PublishOptions,
  PublishRawOptions,
  SendOptions,
} from "./publish_options.ts";
export type { ClientInternals, EncodedMessage } from "./internals.ts";
export type { HandleBatchOptions, HandleOptions } from "./router.ts";
