/**
 * Defines the events through which a client reports what it does, and delivers them to listeners.
 *
 * `BabelQueueEvent` is the union of all events. Every part of a client emits through one
 * `EventHub`. The rest of the file formats events for logs, with control characters escaped.
 *
 * To _settle_ a message is to tell the broker its outcome, such as to acknowledge or requeue it.
 *
 * @module
 */

import { type Clock, systemClock } from "../../core/clock.ts";
import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "../../core/shorten.ts";
import {
  catchRejection,
  escapeControls,
  formatStackAndCauses,
  logHookFailure,
  orUndefined,
  stackOf,
} from "../../core/thrown.ts";
import type {
  DeadLetterReason,
  PromiseException,
  TransportWarningCode,
} from "../../transports/kit/transport.ts";
import { addErrorToJson } from "./event_json.ts";
import { FailureThrottle } from "./failure_throttle.ts";
import { logHintOf } from "./log_hint.ts";

/** The message that an event is about. A field is empty when the body does not have it. */
export interface EventSubject {
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The URN of the message, which selects the handler. */
  readonly urn: string;
  /** The message's `meta.id`. */
  readonly messageId: string;
  /** The number of this attempt, starting at 1. */
  readonly attempt: number;
}

/** The outbox row that an event is about. */
export interface OutboxSubject {
  /** The name of the database table that holds the row. */
  readonly table: string;
  /** The row's id, which is not the message's `meta.id`. */
  readonly rowId: string;
  /** The queue that the row is to be published to. */
  readonly queue: string;
  /** The number of failed attempts to publish it. */
  readonly attempts: number;
}

/** The reason why the worker acknowledged a message without handling it. */
export type DropReason = DeadLetterReason;

/**
 * Why a replay marker, the header that makes a redriven message skip its side effects, failed
 * verification. `badSignature` means that it was forged, or copied from another message or queue.
 */
export type ReplayProblem = "unsigned" | "unknownKey" | "badSignature" | "expired";

/** The cause of a pause: `pause()`, a handler's `RateLimitError`, or the circuit breaker. */
export type PauseReason = "manual" | "retryAfter" | "circuitOpen";

/** The cause of a stall. Every `PauseReason` is also a possible cause. */
export type StallReason =
  | PauseReason
  /** Every handler slot is in use and no handler finishes, or a circuit breaker's probe hangs. */
  | "handlersBusy"
  /**
   * An unfinished message blocks the later messages of its partition, group or key. Other keys may
   * continue.
   */
  | "blocked"
  /** A rate limit is reached, or another process has paused it through the shared store. */
  | "rateLimit"
  /** Queues that are ahead in the option `priority` use every handler slot. */
  | "priority"
  /** Other workers use all permits of a cap in `concurrency.shared`. */
  | "sharedConcurrency"
  /** The store of a shared rate limit or cap is failing. */
  | "rateLimitStore"
  /** A dependency of a plugin or a handler is failing. */
  | "dependency"
  /** A batch is still filling, for up to `maxWaitMs`. */
  | "batch"
  /** To find which message caused a crash, the worker runs one at a time, and that one is slow. */
  | "suspect"
  /** So many retries are waiting in the worker that it receives only when one of them is due. */
  | "retriesWaiting"
  /** The worker cannot publish retry copies or dead letters. */
  | "writeFailed"
  /** The worker cannot subscribe or receive. */
  | "connection";

/** A period in which messages are waiting, but no handler starts. */
export interface Stall {
  /** What keeps the handlers from starting. */
  readonly reason: StallReason;
  /**
   * The start of the stall, in Unix milliseconds. For `handlersBusy`, it is no earlier than the last
   * start or progress of a running handler.
   */
  readonly sinceMs: number;
}

/**
 * An event of the client. `level` is the severity: `info`, `warn` (needs attention) or `error`.
 *
 * A delivery emits its outcome and then, unless it was handled, its settlement. But a message that
 * waits in the worker after an HTTP 429 or a failed probe gets a new outcome instead, and one that
 * is requeued before it starts gets only `returned`.
 *
 * Log events with `logEvents`. `JSON.stringify` writes all of an error's fields, which may hold
 * secrets, and also its stack and causes unless you copy the event first.
 */
export type BabelQueueEvent =
  & { readonly level: "info" | "warn" | "error" }
  & (
    /** The worker of some queues started or stopped. */
    | {
      /** What happened. Narrow on it to use the other fields; see `docs/reference/events.md`. */
      readonly type: "started" | "stopped";
      readonly queues: readonly string[];
    }
    /**
     * A queue is paused, either for `forMs` because of `error`, or until `resume()`. An open
     * circuit emits this event after each failed probe.
     */
    | {
      readonly type: "paused";
      readonly queue: string;
      readonly reason: PauseReason;
      readonly forMs?: number;
      readonly error?: unknown;
    }
    /** A queue is no longer paused. */
    | { readonly type: "resumed"; readonly queue: string }
    /** Messages have waited for `stallAfterMs`, and no handler has started. */
    | ({ readonly type: "stalled"; readonly queue: string } & Stall)
    /** The stall has ended. It lasted `forMs`. */
    | { readonly type: "stallEnded"; readonly queue: string; readonly forMs: number }
    /**
     * The store of a shared rate limit failed. The worker starts no handler, and tries the store
     * again after `backOffMs`.
     */
    | {
      readonly type: "rateLimitStoreFailed";
      readonly queue: string;
      readonly error: Error;
      readonly backOffMs: number;
    }
    /** The transport has connected. */
    | { readonly type: "connected" }
    /** The transport has lost its connection. */
    | { readonly type: "disconnected"; readonly error?: Error }
    /** A handler returned; the message is acknowledged next. */
    | ({ readonly type: "handled"; readonly durationMs: number } & EventSubject)
    /**
     * A schedule with `overlap: "skip"` came due before its previous run had finished. The new
     * message (the _tick_) is acknowledged next, without being handled.
     */
    | ({ readonly type: "tickSkipped" } & EventSubject)
    /** A handler threw, or timed out; another event reports the settlement. */
    | ({
      readonly type: "failed";
      /** The cause of the failure. A handler can throw any value, so it may not be an `Error`. */
      readonly error: unknown;
      readonly durationMs: number;
    } & EventSubject)
    /** A plugin or a handler threw a `DeferError`; another event reports the settlement. */
    | ({ readonly type: "deferred"; readonly error: unknown } & EventSubject)
    /**
     * A plugin or a handler threw a `DependencyError`. The message runs again after `backOffMs`, as
     * the same attempt. Other messages that fail during this backoff share it and emit no event.
     */
    | (
      & { readonly type: "dependencyFailed"; readonly error: Error; readonly backOffMs: number }
      & EventSubject
    )
    /** The message's URN has no handler; another event reports the settlement. */
    | ({ readonly type: "unknown_urn" } & EventSubject)
    /** The body is invalid, so no handler can process it. `cause` describes the defect. */
    | ({ readonly type: "poison"; readonly cause: string } & EventSubject)
    /**
     * The broker's metadata has an unsupported schema version, so the body was not read. `version`
     * is truncated to 64 characters. `route` is the reserved name for messages of that version,
     * which is never sent to the broker.
     */
    // Such a message never reaches a handler, and is never retried. Contract: C79.
    | (
      & { readonly type: "gated"; readonly version: string; readonly route: string }
      & EventSubject
    )
    /**
     * The message runs again after `delayMs`, the worker's own delay plus the broker's.
     *
     * The broker may round its delay to seconds.
     */
    | ({ readonly type: "retried"; readonly delayMs: number } & EventSubject)
    /** The message was requeued unchanged, after a `DeferError` or because it has no handler. */
    | ({ readonly type: "released"; readonly delayMs: number } & EventSubject)
    /**
     * The message was requeued unchanged, for one of the worker's own reasons. The cause `surplus`
     * means that the worker had prefetched more messages than it can start soon.
     */
    | ({
      readonly type: "returned";
      readonly cause: "shutdown" | "writeFailed" | "paused" | "surplus";
    } & EventSubject)
    /** The worker left the message unacknowledged, so the broker decides what happens to it. */
    | ({ readonly type: "left" } & EventSubject)
    /** The message was moved to a dead-letter queue. With `native`, that is the broker's own. */
    | ({
      readonly type: "deadLettered";
      readonly reason: DeadLetterReason | "native";
      readonly deadLetterQueue: string;
    } & EventSubject)
    /** The message was acknowledged without being handled, so it is lost. */
    | ({ readonly type: "dropped"; readonly reason: DropReason } & EventSubject)
    /** The lease expired before the message was settled, so the broker will redeliver it. */
    | ({ readonly type: "leaseLost"; readonly error?: Error } & EventSubject)
    /** Settling had no effect, because the delivery was already lost or settled. */
    | ({ readonly type: "expired" } & EventSubject)
    /**
     * The worker could not publish the retry copy or the dead letter that replaces a message. The
     * original is not acknowledged, so it is not lost.
     */
    | ({ readonly type: "writeFailed"; readonly error: Error } & EventSubject)
    /** The settlement failed, so the broker may redeliver the message. */
    | ({ readonly type: "settleFailed"; readonly error: Error } & EventSubject)
    /** A handler finished after the worker had stopped waiting and settled its message. */
    | ({ readonly type: "lateResult" } & EventSubject)
    /** The replay guard verified a message's replay marker, so its side effects are skipped. */
    | ({ readonly type: "replayVerified"; readonly keyId: string } & EventSubject)
    /**
     * A message's replay marker failed verification. The replay guard's policy decides whether its
     * side effects run, and `effects` reports that decision.
     */
    | ({
      readonly type: "replayUnverified";
      readonly problem: ReplayProblem;
      readonly effects: "run" | "skipped";
    } & EventSubject)
    /**
     * `count` sensitive fields of a message arrived in cleartext, and the `gdpr` encryption plugin
     * accepted them. `path` is the first of those fields.
     */
    | (
      & { readonly type: "clearAccepted"; readonly count: number; readonly path: string }
      & EventSubject
    )
    /**
     * Publishing `count` messages failed, or was not confirmed. `error` is the first message's
     * error. Invalid input and a publish that the caller cancels emit no event. After ten events in
     * one second, further failures are merged into one event per queue at the end of that second.
     *
     * It also covers jobs, outbox rows, each attempt to send a due timer or a schedule's tick, a
     * plugin's `DependencyError`, and a `signal` that times out. A retry or dead letter that cannot
     * be written emits `writeFailed` instead.
     */
    | {
      readonly type: "publishFailed";
      readonly queue: string;
      readonly count: number;
      readonly error: Error;
    }
    /** A receive or a subscribe failed; the worker backs off for `backOffMs`. */
    | {
      readonly type: "receiveFailed";
      readonly queue: string;
      readonly error: Error;
      readonly backOffMs: number;
    }
    /** An outbox relay has published rows. `oldestMs` is how long the oldest of them waited. */
    | {
      readonly type: "outboxPublished";
      readonly table: string;
      readonly count: number;
      readonly oldestMs: number;
    }
    /**
     * The relay could not publish an outbox row, and retries after `retryInMs`. With `uncertain`,
     * the broker may have the message.
     */
    | ({
      readonly type: "outboxFailed";
      readonly error: Error;
      readonly uncertain: boolean;
      readonly retryInMs: number;
    } & OutboxSubject)
    /** The relay has stopped retrying an outbox row, until you unpark it. */
    | ({ readonly type: "outboxParked"; readonly error: Error } & OutboxSubject)
    /** Counts an outbox's pending rows, and its _parked_ rows, which are no longer retried. */
    | {
      readonly type: "outboxBacklog";
      readonly table: string;
      readonly pending: number;
      readonly parked: number;
      readonly oldestMs: number;
    }
    /**
     * An outbox relay's call to its database or to the broker has failed or is slow. The relay
     * retries after `backOffMs`, which is 0 while it is still waiting to claim rows. If only
     * counting or purging rows failed, publishing continues.
     */
    | {
      readonly type: "outboxBlocked";
      readonly table: string;
      readonly error: Error;
      readonly backOffMs: number;
    }
    /** A thread of `runThreads` has crashed. It restarts after `backOffMs`. */
    | {
      readonly type: "threadDied";
      readonly thread: number;
      readonly error: Error;
      readonly backOffMs: number;
    }
    /** The shutdown deadline passed before all handlers and settlements had finished. */
    | { readonly type: "shutdownTimedOut"; readonly unfinished: number }
    /** A warning; `docs/reference/events.md` explains each `code`. */
    | {
      readonly type: "warning";
      readonly code: WarningCode;
      /** For the code `promiseLimited`: the case in which a delivery guarantee does not hold. */
      readonly exception?: PromiseException;
      readonly message: string;
      readonly subject?: EventSubject;
    }
  );

/** The code of a `warning` event. `docs/reference/events.md` explains each one. */
export type WarningCode =
  | "deadLetterWorker"
  | "noHandlers"
  | "unreadQueue"
  | "forbiddenKey"
  | "urnAlias"
  | "jobIgnored"
  | "incompleteEnvelope"
  | "routeMismatch"
  | "laravelJob"
  | "delayCut"
  | "companionClock"
  | "companionShared"
  | "companionDown"
  | "timerFailed"
  | "retryReplaced"
  | "scheduleConflict"
  | "localDelayLimit"
  | "tooLarge"
  | "suspect"
  | "dataReplaced"
  | "abortIgnored"
  | "workAfterMark"
  | "pluginRepeated"
  | "optionIgnored"
  | "notPortable"
  | "traceIdHashed"
  | "outboxLateWrite"
  | "depthLimited"
  | "hookFailed"
  | "progressIgnored"
  | "resultIgnored"
  | "spareTimersLeft"
  | "jobWaitsInOutbox"
  | "storeFull"
  | "keyMissing"
  | "keyBacklog"
  | "fairQueueFull"
  | TransportWarningCode;

/**
 * Delivers a client's events to listeners and observers.
 *
 * - The _listeners_ are the `onEvent` callback and the open `events()` iterators. If there are
 *   none, warnings and errors go to `console.warn`.
 * - The _observers_ are the `event` hooks of plugins. They print nothing, so they do not count as
 *   listeners.
 *
 * `publishFailed` events are throttled, because a listener may respond by publishing again.
 */
export class EventHub {
  readonly #onEvent: ((event: BabelQueueEvent) => void) | undefined;
  readonly #readers: Set<EventReader> = new Set();
  readonly #observers: ((event: BabelQueueEvent) => void)[] = [];
  /** The built-in metrics plugins. They never publish, so they need no throttling. */
  readonly #unthrottledObservers: ((event: BabelQueueEvent) => void)[] = [];
  readonly #publishFailureThrottle: FailureThrottle<
    Extract<BabelQueueEvent, { type: "publishFailed" }>
  >;
  #callbackErrorCount = 0;
  #isClosed = false;

  /** @param onEvent Called with every event. Its first error is logged, and the rest ignored. */
  constructor(onEvent?: (event: BabelQueueEvent) => void, clock: Clock = systemClock) {
    this.#onEvent = onEvent;
    this.#publishFailureThrottle = new FailureThrottle(clock, (event) => this.#dispatch(event));
  }

  /** True if there is any listener or observer. If not, callers can skip `info` events. */
  get listening(): boolean {
    return this.hasListener || this.#observers.length + this.#unthrottledObservers.length > 0;
  }

  /** True if the application receives the events. If not, warnings go to the console. */
  get hasListener(): boolean {
    return this.#onEvent !== undefined || this.#readers.size > 0;
  }

  /** Adds an observer. Errors that it throws are ignored, and a rejection is only logged. */
  observe(observer: (event: BabelQueueEvent) => void, isUnthrottled: boolean = false): void {
    (isUnthrottled ? this.#unthrottledObservers : this.#observers).push(observer);
  }

  /** Delivers an event synchronously, unless it is a `publishFailed` that has to be throttled. */
  emit(event: BabelQueueEvent): void {
    for (const observer of this.#unthrottledObservers) orUndefined(() => observer(event));
    if (event.type === "publishFailed" && !this.#isClosed) this.#publishFailureThrottle.add(event);
    else this.#dispatch(event);
  }

  #dispatch(event: BabelQueueEvent): void {
    addErrorToJson(event);
    for (const observer of this.#observers) {
      orUndefined(() => catchRejection("plugin event", observer(event)));
    }
    if (!this.hasListener) {
      if (event.level !== "info") printToConsole(event);
      return;
    }
    for (const reader of this.#readers) reader.push(event);
    try {
      const result: unknown = this.#onEvent?.(event);
      // The callback may be async, in which case nothing else would handle its rejection.
      if (result instanceof Promise) result.catch((error) => this.#reportCallbackError(error));
    } catch (error) {
      this.#reportCallbackError(error);
    }
  }

  /** Returns an iterator over future events. It finishes once the hub is closed. */
  read(): AsyncIterableIterator<BabelQueueEvent> {
    const reader: EventReader = new EventReader(() => this.#readers.delete(reader));
    if (this.#isClosed) reader.end();
    else this.#readers.add(reader);
    return reader;
  }

  /** Delivers the `publishFailed` events that are still throttled, and finishes every iterator. */
  close(): void {
    this.#isClosed = true;
    this.#publishFailureThrottle.flush();
    for (const reader of [...this.#readers]) reader.end();
  }

  /** Logs only the first error of `onEvent`, which may otherwise throw for every message. */
  #reportCallbackError(error: unknown): void {
    this.#callbackErrorCount++;
    if (this.#callbackErrorCount === 1) logHookFailure("onEvent", error);
  }
}

/** Logs an event to the console. `failed` and `threadDied` also get the stack trace. */
export function printToConsole(event: BabelQueueEvent): void {
  const error = "error" in event ? event.error : undefined;
  const needsStack = event.type === "failed" || event.type === "threadDied";
  const stack = needsStack ? stackOf(error, MAX_MESSAGE_LENGTH) : undefined;
  console.warn(describeEvent(event) + formatStackAndCauses(error, stack));
}

/** Maximum number of unread events that an iterator keeps. Beyond that, the oldest are dropped. */
const MAX_UNREAD_EVENTS = 10_000;

/**
 * The iterator that `events()` returns. It holds either unread events or pending `next()` calls,
 * never both. After `end`, the unread events can still be read, whereas `return` discards them.
 */
class EventReader implements AsyncIterableIterator<BabelQueueEvent> {
  readonly #unreadEvents: BabelQueueEvent[] = [];
  readonly #onEnd: () => void;
  #pendingReads: ((result: IteratorResult<BabelQueueEvent>) => void)[] = [];
  #hasEnded = false;

  constructor(onEnd: () => void) {
    this.#onEnd = onEnd;
  }

  push(event: BabelQueueEvent): void {
    const resolveRead = this.#pendingReads.shift();
    if (resolveRead) return resolveRead({ done: false, value: event });
    this.#unreadEvents.push(event);
    if (this.#unreadEvents.length > MAX_UNREAD_EVENTS) this.#unreadEvents.shift();
  }

  end(): void {
    this.#hasEnded = true;
    this.#onEnd();
    for (const resolveRead of this.#pendingReads.splice(0)) {
      resolveRead({ done: true, value: undefined });
    }
  }

  next(): Promise<IteratorResult<BabelQueueEvent>> {
    const event = this.#unreadEvents.shift();
    if (event) return Promise.resolve({ done: false, value: event });
    if (this.#hasEnded) return Promise.resolve({ done: true, value: undefined });
    return new Promise((resolve) => this.#pendingReads.push(resolve));
  }

  return(): Promise<IteratorResult<BabelQueueEvent>> {
    this.#unreadEvents.length = 0;
    this.end();
    return Promise.resolve({ done: true, value: undefined });
  }

  [Symbol.asyncIterator](): this {
    return this;
  }
}

/**
 * Formats an event for a log. Line breaks and other control characters are escaped as in JSON. Each
 * value is truncated to 2,000 characters, and an error's name to 256.
 *
 * @param event An event from `onEvent` or `events()`.
 * @returns One line, such as `BabelQueue resumed: queue=orders`.
 */
export function describeEvent(event: BabelQueueEvent): string {
  const { level: _level, type, ...fields } = event;
  const parts = Object.entries(fields)
    .filter(([, value]) => value !== undefined && value !== "")
    .map(([name, value]) => `${name}=${truncateText(formatValue(value), MAX_MESSAGE_LENGTH)}`);
  const hint = logHintOf(event);
  if (hint !== "") parts.push(`(${hint})`);
  return `BabelQueue ${type}${parts.length > 0 ? ": " : ""}${escapeControls(parts.join(" "))}`;
}

function formatValue(value: unknown): string {
  try {
    if (value instanceof Error) {
      return `${truncateText(String(value.name), MAX_NAME_LENGTH)}: ${String(value.message)}`;
    }
    if (typeof value === "string") return value;
    if (typeof value === "number") return String(+value.toFixed(2));
    return JSON.stringify(value) ?? String(value);
  } catch {
    return "unprintable";
  }
}
