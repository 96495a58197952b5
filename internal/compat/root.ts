/**
 * The deprecated names of `@bq/core`.
 *
 * @module
 */

import type { Validation } from "../../core/reading.ts";
import type {
  QueueHealth as CurrentQueueHealth,
  RetryOptions as CurrentRetryOptions,
} from "../../runtime/mod.ts";
import type { DeprecatedHealth } from "./health.ts";
import type { DeprecatedRetryOptions } from "./options.ts";

export type * from "./transport_types.ts";
export type {
  /** @deprecated Import it from `@bq/core/transport`. */
  Capabilities,
  /** @deprecated Import it from `@bq/core/transport`. */
  DeadLetterReason,
  /** @deprecated Import it from `@bq/core/transport`. */
  Delivery,
  /** @deprecated Import it from `@bq/core/transport`. */
  Outgoing,
  /** @deprecated Import it from `@bq/core/types`. */
  Peeked,
  /** @deprecated Import it from `@bq/core/types`. */
  PeekOptions,
  /** @deprecated Import it from `@bq/core/transport`. */
  PublishDelay,
  /** @deprecated Import it from `@bq/core/transport`. */
  PublishOutcome,
  /** @deprecated Import it from `@bq/core/types`. */
  QueueSize,
  /** @deprecated Import it from `@bq/core/transport`. */
  SignalOptions,
} from "../../transports/kit/transport.ts";
export type {
  /** @deprecated Import it from `@bq/core/transport`. */
  OffRoute,
} from "../../transports/kit/policy.ts";
export type {
  /** @deprecated Import it from `@bq/core/types`. */
  DropReason,
  /** @deprecated Import it from `@bq/core/types`. */
  EventSubject,
  /** @deprecated Import it from `@bq/core/types`. */
  MessageOptions,
  /** @deprecated Import it from `@bq/core/types`. */
  PublishRawOptions,
  /** @deprecated Import it from `@bq/core/types`. */
  SendOptions,
  /** @deprecated Import it from `@bq/core/types`. */
  StandardSchema,
  /** @deprecated Import it from `@bq/core/types`. */
  UnknownUrnStrategy,
} from "../../runtime/mod.ts";
export type {
  /** @deprecated Import it from `@bq/core/types`. */
  MemoryOptions,
  /** @deprecated Import it from `@bq/core/types`. */
  MemoryTransport,
} from "../../transports/memory/mod.ts";
export type {
  /** @deprecated Import it from `@bq/core/schema`. */
  StandardIssue,
  /** @deprecated Import it from `@bq/core/schema`. */
  StandardResult,
} from "../../runtime/api/message.ts";
export {
  /** @deprecated Use `memory().policy`. */
  memoryPolicy,
} from "../../transports/memory/mod.ts";

/**
 * The back-off between the attempts of a message.
 *
 * @deprecated Use `RetryOptions` of `@bq/core/types`.
 * @internal
 */
export interface RetryOptions extends CurrentRetryOptions, DeprecatedRetryOptions {}

/**
 * The state of the worker on one queue.
 *
 * @deprecated Use `QueueHealth` of `@bq/core/types`.
 * @internal
 */
export interface QueueHealth extends CurrentQueueHealth, DeprecatedHealth {}

/**
 * Validation of a whole body.
 *
 * @deprecated Use `Validation`.
 * @internal
 */
export interface BodyVerdict extends Omit<Validation, "status"> {
  /** The `status` of the validation. */
  readonly verdict: Validation["status"];
}
