/**
 * The type of `bq.internals`, through which features such as the outbox, jobs and webhooks use a
 * client beyond its public methods.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { PublishResult } from "../../core/errors.ts";
import type { BodyLimits } from "../../core/limits.ts";
import type { Outgoing, Transport } from "../../transports/kit/transport.ts";
import type { Handler, MessageContext } from "./context.ts";
import type { Middleware, Plugin } from "./plugin.ts";
import type { HandleOptions } from "./router.ts";
import type { BabelQueueEvent } from "./events.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions, SendOptions } from "./publish_options.ts";
import type { RunOptions } from "./run_options.ts";

/** A message whose body is already encoded. */
export interface EncodedMessage {
  /** The queue to publish to. */
  readonly queue: string;
  /** Identifies the message in the publish result. For a new message, this is `meta.id`. */
  readonly id: string;
  /** The bytes to send, unchanged. */
  readonly body: Uint8Array;
  /** The same as the `headers` option of `publish`. */
  readonly headers?: Readonly<Record<string, string>>;
  /** The same as the `key` option of `publish`. */
  readonly key?: string | Uint8Array | null;
  /** The same as the `delayMs` option of `publish`. */
  readonly delayMs?: number;
  /** Marks the message as a dead letter. The fields have the same meaning as in `Outgoing`. */
  readonly record?: Pick<Outgoing, "recordOf" | "verbatim" | "from">;
}

/**
 * A message that `publishInto` has just encoded.
 *
 * @internal
 */
export interface NewMessage extends EncodedMessage {
  /** The URN in the body. */
  readonly urn: string;
}

/** The parts of a client that features such as the outbox use. Applications do not need them. */
export interface ClientInternals {
  /** The source of time, which tests may have replaced. */
  readonly clock: Clock;
  /** The client's limits on a received body. */
  readonly limits: Required<BodyLimits>;
  /** Maximum number of attempts for a message, unless its handler sets another. */
  readonly maxAttempts: number;
  /** Returns the backoff after a failed attempt, without jitter, for a handler's options. */
  retryDelayMs(attempt: number, options: HandleOptions): number;
  /** How long messages may wait, with no handler starting, before a worker reports a stall. */
  readonly stallAfterMs: number;
  /** Throws `invalid_option` if a client option cannot work in a webhook or on Lambda. */
  assertPushable(): void;
  /** The default queue of `publish` and `run`. */
  readonly queue: string;
  /** The link to the client's companion store, for `@bq/core/companion`. Undefined without one. */
  readonly companion: Promise<object> | undefined;
  /** Returns the companion link synchronously, or undefined while it is still loading. */
  companionNow(): object | undefined;
  /** Like `BabelQueue.handle`, but runs the built-in middleware `around` outside all plugins. */
  handleInside(
    around: Middleware,
    message: string | MessageDefinition<unknown, unknown>,
    handler: Handler<unknown>,
    options: HandleOptions,
  ): void;
  /**
   * Sets the listener that is called before a message is dead-lettered or dropped. The listener is
   * skipped if a `handleInside` handler's `onFinalFailure` hook has already seen the failure.
   *
   * The worker awaits the listener before it settles the message, so the listener must finish
   * quickly and never reject. The id and the URN are empty if they were not read from the body.
   * `isDeleted` is true when `onUnknownUrn: "delete"` drops a message with an unknown URN.
   */
  beforeEnd(
    listener: (
      message: Pick<EncodedMessage, "queue" | "id" | "body">,
      urn: string,
      error: unknown,
      isDeleted?: boolean,
    ) => Promise<unknown> | undefined,
  ): void;
  /**
   * Sets the check that precedes each handler which `handleInside` has not added. If it rejects, the
   * attempt fails. It returns undefined if there is nothing to wait for.
   *
   * @internal
   */
  beforePlainHandler(check: PlainHandlerCheck): void;
  /**
   * Returns true if this client has a handler for a URN on a queue.
   *
   * @internal
   */
  handles(urn: string, queue: string): boolean;
  /**
   * Starts the jobs of outbox rows for a relay. `new Jobs` sets it.
   *
   * @internal
   */
  startJobRows?: JobRowStarter;
  /** Returns the plugins that `use` has added, in order. */
  plugins(): readonly Plugin[];
  /** Returns the queues named by the message definitions that have handlers. */
  definedQueues(): readonly string[];
  /** Returns what `runWorker` and the NestJS module need to know before they start a worker. */
  summary(): {
    /** Each handler's queue, else its definition's, else the client's. Empty without handlers. */
    readonly queues: readonly string[];
    /** True if a handler is not restricted to one queue. */
    readonly servesEveryQueue: boolean;
    /**
     * Returns a warning for each schedule that has a handler, but publishes to an unread queue. The
     * worker reads the queues in `priority`, or else `queues`.
     */
    scheduleWarnings(
      priority: readonly string[] | Readonly<Record<string, number>> | undefined,
    ): readonly BabelQueueEvent[];
    /**
     * Returns the queues for which `run` would promise the order of each key, with `perKey: 1`. A
     * shared cap is meant for several consumers, and promises no order.
     *
     * @throws {BabelQueueError} `invalid_option`.
     */
    queuesOrderedByKey(options: RunOptions): readonly string[];
    /** True if the application receives the events, through `onEvent` or `events()`. */
    readonly hasListener: boolean;
    /** The client's option of that name. */
    readonly shutdownTimeoutMs: number;
  };
  /** Returns a random number for jitter, at least 0 and below 1. */
  random(): number;
  /** Returns true if the transport is open and has not reported a lost connection. */
  connected(): boolean;
  /**
   * Returns true if the client was connected, and is not now. A new client connects on first use.
   *
   * @internal
   */
  hasLostConnection(): boolean;
  /** Waits `ms` milliseconds after a failure, or until `signal` aborts or the client connects. */
  backOff(ms: number, signal: AbortSignal): Promise<void>;
  /** Returns the name of a queue's dead-letter queue, even if dead-lettering is off. */
  deadLetterQueueOf(queue: string): string;
  /** Delivers an event to the client's listeners and plugins. */
  emit(event: BabelQueueEvent): void;
  /**
   * Runs the handlers on messages from a source other than the client's transport, such as a
   * webhook request. `stop` and `close` wait for the call. A closed client receives nothing.
   *
   * @param source Delivers and settles the messages.
   * @param options The number of messages. The queue and concurrency default to the client's.
   * @returns How long a pause or a rate limit still blocks the queue, in milliseconds.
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
       * The extra time that `onFinalFailure` hooks get after `forceSignal` aborts. Set it if that
       * signal means that the call has run out of time. A message on its last attempt then fails
       * instead of being requeued, if its handler has had at least half of the call's time.
       */
      readonly hookMs?: number;
    },
  ): Promise<number>;
  /** Makes a queue's `consume` return if it is only waiting out a pause, rate limit or backoff. */
  endIfWaiting(queue: string): void;
  /**
   * Publishes to a target other than the broker, such as an outbox table. The schema, plugins and
   * encoding apply as usual, and `write` takes the place of the transport.
   *
   * @param write Called once, with the message as it is after all plugins. It resolves to
   *   `"unsent"` if it has stored nothing, or to `"send"` to have the message published as usual.
   * @param message The URN, or a message definition.
   * @param data The payload, a JSON object.
   * @param options The same options as for `publish`.
   * @param createdAtMs The value of `meta.created_at`. It defaults to the current time.
   * @returns The message's `meta.id`.
   * @throws the errors that `publish` throws before it sends, and any error from `write`.
   */
  publishInto(
    write: (message: NewMessage) => Promise<void | "unsent" | "send">,
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options?: PublishOptions,
    createdAtMs?: number,
  ): Promise<string>;
  /**
   * Sends messages that are already encoded, byte for byte and without plugins. It keeps their
   * order within each queue, and connects on first use.
   *
   * @param messages The messages, which may be for different queues.
   * @param options Timeout and signal for the whole call.
   * @returns One result for each message, including messages that cannot be sent.
   * @throws {BabelQueueError} `closed` or `invalid_option`, in which case nothing was sent.
   */
  sendEncoded(
    messages: readonly EncodedMessage[],
    options?: SendOptions,
  ): Promise<readonly PublishResult[]>;
}

/** The listener that is called before the worker dead-letters or drops a message. */
export type FinalFailureListener = Parameters<ClientInternals["beforeEnd"]>[0];

/**
 * The check that `ClientInternals.beforePlainHandler` sets.
 *
 * @internal
 */
export type PlainHandlerCheck = (ctx: MessageContext) => Promise<void> | undefined;

/**
 * Starts the jobs of outbox rows. It returns undefined for each row that the relay may delete.
 *
 * @internal
 */
export type JobRowStarter = (
  rows: readonly (Pick<EncodedMessage, "headers" | "delayMs"> & { readonly body: string })[],
) => Promise<readonly (JobRowFailure | undefined)[]>;

/**
 * Why the job of an outbox row was not started.
 *
 * @internal
 */
export interface JobRowFailure {
  /** A `DeferError` only postpones the row, whatever the `kind`. */
  readonly error: Error;
  /** `final` parks the row, `later` retries it with backoff, and an `outage` uses no attempt. */
  readonly kind: "final" | "later" | "outage";
  /** Limits the row's backoff. */
  readonly maxBackoffMs?: number;
}
