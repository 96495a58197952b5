/**
 * The functions that other parts of this package, such as the outbox, need of a client beside its public methods.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { PublishResult } from "../../core/errors.ts";
import type { BodyLimits } from "../../core/limits.ts";
import type { Outgoing, Transport } from "../../transports/kit/transport.ts";
import type { Handler } from "./context.ts";
import type { Middleware } from "./plugin.ts";
import type { HandleOptions } from "./router.ts";
import type { BabelQueueEvent } from "./events.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions, SendOptions } from "./publish_options.ts";

/** A message with its body encoded. */
export interface EncodedMessage {
  /** Queue to publish to. */
  readonly queue: string;
  /** Its id in the result; `meta.id` of a message that was just made. */
  readonly id: string;
  /** The body. */
  readonly body: Uint8Array;
  /** As for `publish`. */
  readonly headers?: Readonly<Record<string, string>>;
  /** As for `publish`. */
  readonly key?: string | Uint8Array | null;
  /** As for `publish`. */
  readonly delayMs?: number;
  /** Marks the message as a dead letter, as the same fields of `Outgoing` do. */
  readonly record?: Pick<Outgoing, "recordOf" | "verbatim" | "from">;
}

/** The functions of a client that tools such as the outbox use. Applications do not need them. */
export interface ClientInternals {
  /** The client's clock. */
  readonly clock: Clock;
  /** The client's limits on a received body. */
  readonly limits: Required<BodyLimits>;
  /** The client's option `maxAttempts`. */
  readonly maxAttempts: number;
  /** The client's option `stallAfterMs`. */
  readonly stallAfterMs: number;
  /** Throws `invalid_option` when the client has an option that pushed messages cannot follow. */
  assertPushable?(): void;
  /** The client's option `queue`. */
  readonly queue: string;
  /** The client's link to its companion, for `@bq/core/companion`; undefined without one. */
  readonly companion: Promise<object> | undefined;
  /** Returns the same link, unless it is still being loaded. */
  companionNow?(): object | undefined;
  /** As `BabelQueue.handle`, inside a middleware of this library that is outside of all plugins. */
  handleInside?(
    around: Middleware,
    message: string | MessageDefinition<unknown, unknown>,
    handler: Handler<unknown>,
    options: HandleOptions,
  ): void;
  /**
   * Sets the function that hears of a dead letter or a drop before it is settled, unless a handler of `handleInside`
   * has heard of it in its hook. The settle waits for the result, which must come soon and never reject.
   * The id and the URN are empty where they were not read. `isDeleted` is true for an unknown URN that
   * `onUnknownUrn: "delete"` drops.
   */
  beforeEnd?(
    listener: (
      message: Pick<EncodedMessage, "queue" | "id" | "body">,
      urn: string,
      error: unknown,
      isDeleted?: boolean,
    ) => Promise<unknown> | undefined,
  ): void;
  /** Returns the queues that the definitions of the handlers name. */
  definedQueues?(): readonly string[];
  /** Returns a random number for jitter, at least 0 and below 1. */
  random(): number;
  /** Returns true when the transport is open and has not reported a loss. */
  connected(): boolean;
  /** Waits after a failure: for `ms` milliseconds, until `signal` aborts, or until the connection comes up. */
  backOff(ms: number, signal: AbortSignal): Promise<void>;
  /** Returns the name of a queue's dead-letter queue, also while dead-lettering is off. */
  deadLetterQueueOf(queue: string): string;
  /** Emits an event of the client. */
  emit(event: BabelQueueEvent): void;
  /**
   * Runs the handlers on messages that do not come from the client's transport. `stop` and `close`
   * wait for it. A closed client receives nothing.
   *
   * @param source Delivers and settles the messages.
   * @param options The number of messages; queue and concurrency default to the client's.
   * @returns The time for which a pause or a rate limit blocks that queue, in milliseconds.
   */
  consumeFrom(
    source: Pick<Transport, "policy" | "subscribe">,
    options: {
      readonly maxMessages: number;
      readonly queue?: string;
      readonly concurrency?: number;
      /** Aborts running handlers immediately. The worker requeues their messages unchanged. */
      readonly forceSignal?: AbortSignal;
      /**
       * Says that `forceSignal` ends the time of the call. A last attempt that has had half of that time then fails,
       * and hooks get so many more milliseconds.
       */
      readonly hookMs?: number;
    },
  ): Promise<number>;
  /**
   * Ends the `consume` of a queue if it is only waiting for a pause, a rate limit or a backoff to
   * end.
   */
  endIfWaiting(queue: string): void;
  /**
   * Publishes to another target than the broker. Schema, plugins and codec apply, and `write`
   * replaces the transport.
   *
   * @param write Called once, with the message after all plugins. It answers `unsent` if it has stored nothing,
   *   and `send` to have the message published as usual.
   * @param message The URN, or a definition.
   * @param data The payload.
   * @param options As for `publish`.
   * @param createdAtMs `meta.created_at`, if that is not the present time.
   * @returns `meta.id`.
   * @throws what `publish` throws before it sends, and what `write` throws.
   */
  publishInto(
    write: (message: EncodedMessage) => Promise<void | "unsent" | "send">,
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options?: PublishOptions,
    createdAtMs?: number,
  ): Promise<string>;
  /**
   * Sends messages that were encoded before, byte for byte and without plugins, in the order given within a
   * queue; connects on first use.
   *
   * @param messages The messages.
   * @param options Timeout and signal for the whole call.
   * @returns One result for each message, also for one that cannot be sent.
   * @throws {BabelQueueError} `closed`, `invalid_option`: nothing was sent.
   */
  sendEncoded(
    messages: readonly EncodedMessage[],
    options?: SendOptions,
  ): Promise<readonly PublishResult[]>;
}

/** Hears of a message that this library ends. */
export type EndListener = Parameters<NonNullable<ClientInternals["beforeEnd"]>>[0];
