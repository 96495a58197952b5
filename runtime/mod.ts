/**
 * The public exports of the runtime: the client, and the types of its options, events and results.
 *
 * @module
 */

export { BabelQueue } from "./babel_queue.ts";
export { type TransportFactories, transportFor } from "./connection/transport_for.ts";
export type { BatchContext, BatchHandler, BatchItem } from "./api/batch_handler.ts";
export type {
  CircuitBreakerOptions,
  ConcurrencyOptions,
  FlowOptions,
  KeyedMessage,
  KeyOf,
  RateLimitOptions,
  SharedCaps,
} from "./api/flow_options.ts";
export { RateLimitError } from "./api/rate_limit_error.ts";
export type { RateLimitGrant, RateLimitRequest, RateLimitStore } from "./api/rate_limit_store.ts";
export type { ConsumeOptions, ConsumeResult, RunOptions } from "./api/run_options.ts";
export type { Handler, HandlerContext } from "./api/context.ts";
export {
  type BabelQueueEvent,
  describeEvent,
  type DropReason,
  type EventSubject,
  type OutboxSubject,
  type PauseReason,
  type Stall,
  type StallReason,
  type WarningCode,
} from "./api/events.ts";
export type { Health, QueueHealth } from "./api/health.ts";
export {
  type DataOf,
  defineMessage,
  type MessageDefinition,
  type StandardSchema,
} from "./api/message.ts";
export type {
  BabelQueueOptions,
  Companion,
  DeadLetterQueueOptions,
  RetryOptions,
  UnknownUrnStrategy,
} from "./api/options.ts";
export type { Middleware, Plugin, PublishChange, PublishContext } from "./api/plugin.ts";
export type {
  MessageOptions,
  PublishItem,
  PublishOptions,
  PublishRawOptions,
  ScheduleOptions,
  ScheduleRule,
  SendOptions,
} from "./api/publish_options.ts";
export type { ClientInternals, EncodedMessage } from "./api/internals.ts";
export type { HandleBatchOptions, HandleOptions } from "./api/router.ts";
