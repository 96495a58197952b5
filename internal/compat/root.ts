/**
 * The deprecated exports of `@bq/core`, which are hidden from the generated docs. Re-exports use
 * the `ignore` tag for that, because `deno doc` honors the `internal` tag only on a declaration.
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
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  Capabilities,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  DeadLetterReason,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  Delivery,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  Outgoing,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  Peeked,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  PeekOptions,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  PublishDelay,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  PublishOutcome,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  QueueSize,
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  SignalOptions,
} from "../../transports/kit/transport.ts";
export type {
  /**
   * @deprecated Import it from `@bq/core/transport`.
   * @ignore
   */
  OffRoute,
} from "../../transports/kit/policy.ts";
export type {
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  DropReason,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  EventSubject,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  MessageOptions,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  PublishRawOptions,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  SendOptions,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  StandardSchema,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  UnknownUrnStrategy,
} from "../../runtime/mod.ts";
export type {
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  MemoryOptions,
  /**
   * @deprecated Import it from `@bq/core/types`.
   * @ignore
   */
  MemoryTransport,
} from "../../transports/memory/mod.ts";
export type {
  /**
   * @deprecated Import it from `@bq/core/schema`.
   * @ignore
   */
  StandardIssue,
  /**
   * @deprecated Import it from `@bq/core/schema`.
   * @ignore
   */
  StandardResult,
} from "../../runtime/api/message.ts";
export {
  /**
   * @deprecated Use `memory().policy`.
   * @ignore
   */
  memoryPolicy,
} from "../../transports/memory/mod.ts";

/**
 * The backoff between the attempts of a message.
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
 * The result of validating a whole body.
 *
 * @deprecated Use `Validation`.
 * @internal
 */
export interface BodyVerdict extends Omit<Validation, "status"> {
  /** The `status` of the validation. */
  readonly verdict: Validation["status"];
}
