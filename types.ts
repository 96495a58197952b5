/**
 * The less common types that appear in the client's options, events and results. Most applications
 * need only the types that `@bq/core` exports.
 *
 * @example Share a retry setting between clients
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import type { RetryOptions } from "@bq/core/types";
 *
 * const retry: RetryOptions = { maxLocalDelayMs: 10_000 };
 * await new BabelQueue(memory(), { retry }).close();
 * ```
 *
 * @module
 */

export type {
  BatchContext,
  CircuitBreakerOptions,
  ClientInternals,
  Companion,
  ConcurrencyOptions,
  DeadLetterQueueOptions,
  DropReason,
  EncodedMessage,
  EventSubject,
  FlowOptions,
  HandleBatchOptions,
  KeyedMessage,
  KeyOf,
  MessageOptions,
  OutboxSubject,
  PauseReason,
  PublishChange,
  PublishRawOptions,
  QueueHealth,
  RateLimitGrant,
  RateLimitOptions,
  RateLimitRequest,
  RateLimitStore,
  RetryOptions,
  SendOptions,
  SharedCaps,
  Stall,
  StallReason,
  StandardSchema,
  UnknownUrnStrategy,
} from "./runtime/mod.ts";
export type { BodyLimits } from "./core/limits.ts";
export type { MemoryOptions, MemoryTransport } from "./transports/memory/mod.ts";
export type { EventLogger, LogEventsOptions, MonitorOptions } from "./features/watch/mod.ts";
export type { Peeked, PeekOptions, QueueSize, SizeOptions } from "./transports/kit/mod.ts";
