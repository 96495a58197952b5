/**
 * The events of the library: one typed union, one hub.
 *
 * @module
 */

import { type Clock, systemClock } from "../../core/clock.ts";
import { unicodeEscape } from "../../core/hex.ts";
import { MAX_MESSAGE, MAX_NAME, shortened } from "../../core/shorten.ts";
import { causesOf, messageOf, orUndefined, stackOf } from "../../core/thrown.ts";
import type {
  DeadLetterReason,
  PromiseException,
  TransportWarningCode,
} from "../../transports/kit/transport.ts";
import { showErrorInJson } from "./event_json.ts";
import { FailureThrottle } from "./failure_throttle.ts";
import { logHintOf } from "./log_hint.ts";

/** The message that an event is about. A field is empty when the body does not have it. */
export interface EventSubject {
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The URN of the message, which selects the handler. */
  readonly urn: string;
  /** `meta.id`. */
  readonly messageId: string;
  /** Number of this attempt, from 1. */
  readonly attempt: number;
}

/** The row of an outbox that an event is about. */
export interface OutboxSubject {
  /** Table of the outbox. */
  readonly table: string;
  /** Id of the row, which is not `meta.id`. */
  readonly rowId: string;
  /** Queue that it is to be published to. */
  readonly queue: string;
  /** The number of failed attempts to publish it. */
  readonly attempts: number;
}

/** The reason why the worker acknowledged a message without handling it. */
export type DropReason = DeadLetterReason;

/** Reason why a replay marker does not verify. `badSignature`: forged, or moved from another message or queue. */
export type ReplayProblem = "unsigned" | "unknownKey" | "badSignature" | "expired";

/**
 * The cause of a pause: `pause()`, a handler's `RateLimitError`, or the queue's circuit breaker.
 */
export type PauseReason = "manual" | "retryAfter" | "circuitOpen";

/** The cause of a stall. Every `PauseReason` is also a possible cause. */
export type StallReason =
  | PauseReason
  /** Every handler slot is in use, and no handler finishes. */
  | "handlersBusy"
  /**
   * An unfinished message blocks the later messages of its partition, group or key. Other keys may
   * continue.
   */
  | "blocked"
  /** A rate limit is reached, or another process has paused it through the shared store. */
  | "rateLimit"
  /** The store of a rate limit fails. */
  | "rateLimitStore"
  /** A dependency of a plugin or a handler fails. */
  | "dependency"
  /** A batch is still filling, for up to `maxWaitMs`. */
  | "batch"
  /** After a crash the worker runs one message at a time, and the current one does not finish. */
  | "suspect"
  /** The worker cannot publish retry copies or dead letters. */
  | "writeFailed"
  /** The worker cannot subscribe or receive. */
  | "connection";

/** A period in which messages are waiting, but no handler starts. */
export interface Stall {
  /** The cause of the stall. */
  readonly reason: StallReason;
  /** The start of the stall, in Unix milliseconds. */
  readonly sinceMs: number;
}

/** An event of the client. `level` is the severity: `info`, `warn` (needs attention) or `error`. */
export type BabelQueueEvent =
  & { readonly level: "info" | "warn" | "error" }
  & (
    /** The worker of some queues started or stopped. */
    | {
      /** What happened. Check it to reach the other fields; `docs/reference/events.md` lists them. */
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
    /** The transport has connected, or has lost its connection. */
    | { readonly type: "connected" }
    | { readonly type: "disconnected"; readonly error?: Error }
    /** A handler returned; the message is acknowledged next. */
    | ({ readonly type: "handled"; readonly durationMs: number } & EventSubject)
    /** A tick of a schedule with `overlap: "skip"` came due before the last run ended; it is acknowledged next. */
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
     * A plugin or a handler threw a `DependencyError`. The message runs again after `backOffMs`, as the same
     * attempt. Other messages that fail during this backoff share it and have no event.
     */
    | (
      & { readonly type: "dependencyFailed"; readonly error: Error; readonly backOffMs: number }
      & EventSubject
    )
    /** No handler for the URN; another event reports the settlement. */
    | ({ readonly type: "unknown_urn" } & EventSubject)
    /** The body is invalid, so no handler can handle it. */
    | ({ readonly type: "poison"; readonly cause: string } & EventSubject)
    /**
     * The broker's metadata has an unsupported schema version, so the body was not read. `version`
     * is truncated to 64 characters. `route` is the reserved name for messages of that version,
     * which is never sent to the broker.
     */
    // Contract: C79.
    | (
      & { readonly type: "gated"; readonly version: string; readonly route: string }
      & EventSubject
    )
    /** The message is redelivered after `delayMs`: the local delay plus the broker's delay. */
    | ({ readonly type: "retried"; readonly delayMs: number } & EventSubject)
    /** The message was requeued unchanged, after a `DeferError` or because its URN has no handler. */
    | ({ readonly type: "released"; readonly delayMs: number } & EventSubject)
    /**
     * The message was requeued unchanged. The reason `surplus` means that the worker had prefetched
     * more messages than it can start soon.
     */
    | ({
      readonly type: "returned";
      readonly cause: "shutdown" | "writeFailed" | "retryImpossible" | "paused" | "surplus";
    } & EventSubject)
    /** The worker left the message unacknowledged, so the broker decides what happens to it. */
    | ({ readonly type: "left" } & EventSubject)
    /** The message was moved to a dead-letter queue. */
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
     * The worker could not publish the copy or the dead letter that must precede the
     * acknowledgement. The original is not acknowledged, so it is not lost.
     */
    | ({ readonly type: "writeFailed"; readonly error: Error } & EventSubject)
    /** The settlement failed, so the broker may redeliver the message. */
    | ({ readonly type: "settleFailed"; readonly error: Error } & EventSubject)
    /** A handler finished after its message had been settled without waiting for it. */
    | ({ readonly type: "lateResult" } & EventSubject)
    /** The replay guard verified the marker of a message; its effects are skipped. */
    | ({ readonly type: "replayVerified"; readonly keyId: string } & EventSubject)
    /**
     * The replay marker of a message failed verification. The replay guard's policy decides about
     * `effects`.
     */
    | ({
      readonly type: "replayUnverified";
      readonly problem: ReplayProblem;
      readonly effects: "run" | "skipped";
    } & EventSubject)
    /**
     * `count` sensitive fields of a message arrived unencrypted, and `gdpr` accepted them. `path`
     * is the first of them.
     */
    | (
      & { readonly type: "clearAccepted"; readonly count: number; readonly path: string }
      & EventSubject
    )
    /**
     * The publish of `count` messages has failed, or was not confirmed. `error` is that of the
     * first. Invalid input and a publish that the caller cancels have no event. Beyond ten events
     * in a second, the others of each queue come as one at the end of that second.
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
    /** The relay of an outbox has published rows; `oldestMs` is how long the oldest of them waited. */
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
    /** The backlog of an outbox. */
    | {
      readonly type: "outboxBacklog";
      readonly table: string;
      readonly pending: number;
      readonly parked: number;
      readonly oldestMs: number;
    }
    /**
     * A call of an outbox relay to its database or to the broker failed or is slow. The relay
     * retries after `backOffMs`, which is 0 while it still waits for a slow claim. If only a count
     * or a purge failed, publishing continues.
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

/** The code of a `warning` event. */
export type WarningCode =
  | "deadLetterNotSet"
  | "deadLetterWorker"
  | "noHandlers"
  | "unreadQueue"
  | "retryImpossible"
  | "forbiddenKey"
  | "urnAlias"
  | "jobIgnored"
  | "incompleteEnvelope"
  | "inexactIntegers"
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
  | "handlerSkipped"
  | "publishSkipped"
  | "longDelay"
  | "pluginRepeated"
  | "optionIgnored"
  | "notPortable"
  | "traceIdHashed"
  | "outboxLateWrite"
  | "depthLimited"
  | "hookFailed"
  | "progressIgnored"
  | "resultIgnored"
  | "partsOnDefaultQueue"
  | "spareTimersLeft"
  | "storeFull"
  | "keyMissing"
  | "keyBacklog"
  | "fairQueueFull"
  | TransportWarningCode;

/** Hands events to the callback and to every open iterator, or to `console.warn` when there is neither. */
export class EventHub {
  readonly #callback: ((event: BabelQueueEvent) => void) | undefined;
  readonly #readers: Set<EventReader> = new Set();
  /** Plugins; they do not count as listeners, since they print nothing. */
  readonly #observers: ((event: BabelQueueEvent) => void)[] = [];
  /** The metrics. They publish nothing, so they get each failed publish at once. */
  readonly #ownObservers: ((event: BabelQueueEvent) => void)[] = [];
  readonly #failures: FailureThrottle<Extract<BabelQueueEvent, { type: "publishFailed" }>>;
  #lost = 0;
  #closed = false;

  /** @param callback Called with every event; what it throws is ignored. */
  constructor(callback?: (event: BabelQueueEvent) => void, clock: Clock = systemClock) {
    this.#callback = callback;
    this.#failures = new FailureThrottle(clock, (event) => this.#pass(event));
  }

  /** True when an event reaches a listener or an observer. */
  get listening(): boolean {
    return this.#heard || this.#observers.length + this.#ownObservers.length > 0;
  }

  get #heard(): boolean {
    return this.#callback !== undefined || this.#readers.size > 0;
  }

  /** @param observer Called with every event; what it throws is ignored. Warnings are still printed while there is no listener. */
  observe(observer: (event: BabelQueueEvent) => void, isOwn: boolean = false): void {
    (isOwn ? this.#ownObservers : this.#observers).push(observer);
  }

  /** @param event What happened. */
  emit(event: BabelQueueEvent): void {
    for (const observer of this.#ownObservers) orUndefined(() => observer(event));
    if (event.type === "publishFailed" && !this.#closed) this.#failures.add(event);
    else this.#pass(event);
  }

  #pass(event: BabelQueueEvent): void {
    showErrorInJson(event);
    for (const observer of this.#observers) orUndefined(() => observer(event));
    if (!this.#heard) {
      if (event.level !== "info") print(event);
      return;
    }
    for (const reader of this.#readers) reader.push(event);
    try {
      const result: unknown = this.#callback?.(event);
      // An async function is a callback too, and its rejection would be lost.
      if (result instanceof Promise) result.catch((error) => this.#broken(error));
    } catch (error) {
      this.#broken(error);
    }
  }

  /** @returns An iterator over the events from now on; it ends on `close`, and at once after it. */
  read(): AsyncIterableIterator<BabelQueueEvent> {
    const reader: EventReader = new EventReader(() => this.#readers.delete(reader));
    if (this.#closed) reader.end();
    else this.#readers.add(reader);
    return reader;
  }

  /** Reports the failed publishes that are left, and ends every iterator. */
  close(): void {
    this.#closed = true;
    this.#failures.flush();
    for (const reader of [...this.#readers]) reader.end();
  }

  /** A broken listener must not stop the worker; it is reported once, not once a message. */
  #broken(error: unknown): void {
    if (this.#lost++ === 0) console.warn("BabelQueue: the onEvent callback threw", error);
  }
}

/** To the console; what a handler threw comes with its stack. */
function print(event: BabelQueueEvent): void {
  const error = "error" in event ? event.error : undefined;
  const stack = event.type === "failed" ? stackOf(error, MAX_MESSAGE) : undefined;
  console.warn(describeEvent(event) + linesOfError(error, stack));
}

/** Returns an error's stack trace and its causes for the console, each behind a line break. */
export function linesOfError(error: unknown, stack: unknown): string {
  const causes = causesOf(error, printable);
  if (typeof stack !== "string" || stack === "") return causes;
  const message = messageOf(error);
  const lines = stack.replace(message, () => printable(message)).split("\n").map(printable);
  // A stack may hold other text than the message. Indented, none of it can pass for an event.
  return `\n${lines.join("\n").replace(/\n(?! )/g, "\n    ")}${causes}`;
}

/** What a terminal acts on: control characters, marks that turn the text, and the line breaks of Unicode. */
const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

function printable(text: string): string {
  return text.replace(
    CONTROLS,
    (one) => one < " " ? JSON.stringify(one).slice(1, -1) : unicodeEscape(one),
  );
}

/** Most events an iterator keeps for a reader that does not read; then the oldest go. */
const MAX_BACKLOG = 10_000;

class EventReader implements AsyncIterableIterator<BabelQueueEvent> {
  readonly #events: BabelQueueEvent[] = [];
  readonly #onEnd: () => void;
  #waiting: ((result: IteratorResult<BabelQueueEvent>) => void)[] = [];
  #ended = false;

  constructor(onEnd: () => void) {
    this.#onEnd = onEnd;
  }

  push(event: BabelQueueEvent): void {
    const waiting = this.#waiting.shift();
    if (waiting) return waiting({ done: false, value: event });
    this.#events.push(event);
    if (this.#events.length > MAX_BACKLOG) this.#events.shift();
  }

  end(): void {
    this.#ended = true;
    this.#onEnd();
    for (const waiting of this.#waiting.splice(0)) waiting({ done: true, value: undefined });
  }

  next(): Promise<IteratorResult<BabelQueueEvent>> {
    const event = this.#events.shift();
    if (event) return Promise.resolve({ done: false, value: event });
    if (this.#ended) return Promise.resolve({ done: true, value: undefined });
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  return(): Promise<IteratorResult<BabelQueueEvent>> {
    this.#events.length = 0;
    this.end();
    return Promise.resolve({ done: true, value: undefined });
  }

  [Symbol.asyncIterator](): this {
    return this;
  }
}

/**
 * Formats an event as one line for a log. Line breaks and other control characters are escaped as in JSON.
 * A value is cut at 2,000 characters, and an error's name at 256.
 *
 * @param event The event.
 * @returns The line.
 */
export function describeEvent(event: BabelQueueEvent): string {
  const { level: _level, type, ...rest } = event;
  const words = Object.entries(rest)
    .filter(([, value]) => value !== undefined && value !== "")
    .map(([name, value]) => `${name}=${shortened(describeValue(value), MAX_MESSAGE)}`);
  const hint = logHintOf(event);
  if (hint !== "") words.push(`(${hint})`);
  return `BabelQueue ${type}${words.length > 0 ? ": " : ""}${printable(words.join(" "))}`;
}

function describeValue(value: unknown): string {
  try {
    if (value instanceof Error) {
      return `${shortened(String(value.name), MAX_NAME)}: ${String(value.message)}`;
    }
    if (typeof value === "string") return value;
    if (typeof value === "number") return String(+value.toFixed(2));
    return JSON.stringify(value) ?? String(value);
  } catch {
    return "unprintable";
  }
}
