/**
 * The public types of a handler and of its `ctx`. `context.ts` has the implementation.
 *
 * @module
 */

import type { Envelope, JsonObject } from "../../core/envelope.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions } from "./publish_options.ts";

/**
 * The context that a handler gets with each message: its metadata, an abort signal and `publish`.
 *
 * Its fields are getters, so a copy such as `{ ...ctx, log }` loses them. To add fields of your
 * own, write `Object.assign(ctx, { log })`.
 */
export interface HandlerContext {
  /** The URN of the message, which selects the handler. */
  readonly urn: string;
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The message's `meta.id`, or "" if it has none. An idempotent handler deduplicates on it. */
  readonly messageId: string;
  /** The message's trace id, or a newly generated id if it has none. */
  readonly traceId: string;
  /** True when the message has no trace id of its own, so `traceId` was generated. */
  readonly traceIdIsNew: boolean;
  /**
   * The number of this attempt, starting at 1. A `DeferError` does not increase it, except on SQS
   * and Service Bus, which count every delivery.
   */
  // This count is 1-based, and separate from `envelope.attempts` in the body. Contract: G41a.
  readonly attempt: number;
  /**
   * The maximum number of attempts for this message: the handler's option, or else the client's. A
   * worker always sets it. `attempt` can exceed it if the broker counts deferrals, so test for the
   * last attempt with `ctx.attempt >= ctx.maxAttempts!`.
   */
  readonly maxAttempts?: number | undefined;
  /** The envelope as received. Its `attempts` is the number in the body, not the broker's count. */
  readonly envelope: Envelope;
  /**
   * The payload after any changes by outer plugins, and before the schema is applied. The original
   * stays in `envelope.data`.
   */
  readonly data: unknown;
  /**
   * The headers of the message, except the broker's copies of envelope fields. The object is frozen
   * and has no prototype.
   */
  readonly headers: Readonly<Record<string, string>>;
  /**
   * The key that the message was published with, if the broker has keys. It is a string, or bytes
   * if it is not valid UTF-8. If `concurrency.key` is set, that function's result replaces it.
   */
  readonly key?: string | Uint8Array | undefined;
  /** Identifies the schedule and its due time (a _tick_), if a schedule published this message. */
  readonly schedule?: {
    /** The name under which the schedule was declared. */
    readonly name: string;
    /** The time of the tick, in Unix milliseconds. Its handler may start later. */
    readonly atMs: number;
  } | undefined;
  /**
   * True when the message was sent again by `bq dlq redrive --bypass`, or by `redrive` with
   * `bypass`. `ctx.effect` then skips its function. A retry or a plain redrive does not set it.
   *
   * It comes from a header that any publisher can write, unless a `replayGuard` requires a
   * signature.
   */
  // Any non-empty value of the replay header counts, even "0" or "false". Contract: C199.
  readonly replay: boolean;
  /**
   * Aborted when the lease is lost, when the handler times out, and at the shutdown deadline. The
   * first request to stop does not abort it, so that the handler can finish.
   *
   * Throw when it aborts: call `signal.throwIfAborted()` between steps, and after catching errors.
   * If a handler reads it and returns after the abort, `idempotent` dead-letters the retry.
   */
  readonly signal: AbortSignal;
  /**
   * Publishes a message that continues this one's trace. It does not copy this message's headers.
   * It still sends after `signal` has aborted.
   *
   * @returns `meta.id` of the new message.
   */
  publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string>;
  /**
   * Runs a side effect, such as sending an email, unless the message is a replay.
   *
   * @returns The result of `run`, or undefined when it was skipped.
   */
  // The contract requires that a replay skip side effects. Contract: C200.
  effect<T>(run: () => T | Promise<T>): Promise<T | undefined>;
}

/**
 * Handles one message. Returning acknowledges the message. If the handler throws, the message is
 * retried, dead-lettered or dropped.
 */
export type Handler<Data = JsonObject> = (data: Data, ctx: HandlerContext) => unknown;
