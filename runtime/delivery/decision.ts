/**
 * The inputs and the result of `decide`: the _outcome_ of a delivery (what happened), and its
 * _settlement_ (what the broker is told).
 *
 * The settlements are:
 *
 * - `ack`: remove the message.
 * - `retry`: deliver it again, with a given attempt count and delay.
 * - `release`: requeue it unchanged for any consumer, after a delay.
 * - `return`: give it back with no delay at the broker and, if possible, no attempt used. Near a
 *   broker's delivery limit, the transport replaces one marked `unstarted` with a fresh copy.
 * - `leave`: make no call, so that the broker redelivers it in its own time.
 * - `deadLetter`: publish it to our dead-letter queue, then acknowledge it.
 * - `deadLetterNatively`: have the broker move it to the broker's own dead-letter queue.
 *
 * A _write_ is the publish that a settlement may need: of a dead letter, or of a copy to retry.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { Backoff, UnknownUrnStrategy } from "../api/options.ts";

/** The delivery to settle, with the time and the random number that the decision may use. */
export interface Subject {
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** The envelope's `meta.queue`, if the body is readable. */
  readonly metaQueue?: string | null | undefined;
  /** The queue that the broker's own routing delivered the message to, if that is known. */
  readonly routedTo?: string | undefined;
  /**
   * True if the body is laid out exactly as this library writes it. A retry copy or a dead letter
   * then needs no second scan of `data`.
   */
  readonly canonical?: boolean | undefined;
  /** The number of earlier deliveries, from the body's `attempts` and the broker's own count. */
  readonly reconciled: number;
  /**
   * True if requeueing would use one of the last deliveries that the broker allows, and the message
   * is not ordered.
   */
  readonly isNearLimit?: boolean | undefined;
  /**
   * True if the message is a republished copy, made because the original was near the broker's
   * delivery limit. To requeue it, the transport publishes another copy.
   */
  readonly isCopy?: boolean | undefined;
  /** The current time, in Unix milliseconds. */
  readonly nowMs: number;
  /** A number of at least 0 and below 1, for jitter. */
  readonly random: number;
}

export type Outcome =
  /** The handler returned. */
  | { readonly kind: "handled" }
  /** The handler threw or timed out. `NonRetriableError` and `RetryAfterError` are obeyed. */
  | { readonly kind: "failed"; readonly error: unknown }
  /**
   * The handler threw a `DeferError`: the message is requeued, without using an attempt if the
   * broker allows that.
   */
  | { readonly kind: "deferred"; readonly error: unknown }
  /** No handler ran, because the message crashed a worker while it was running alone. */
  | { readonly kind: "neverSettled"; readonly error: Error }
  /** The body is readable, but its URN has no handler. */
  | { readonly kind: "unknown_urn"; readonly error: Error }
  /** The body cannot be read, has no identity, or has another version. */
  | { readonly kind: "poison"; readonly cause: string }
  /** The broker's metadata has another schema version, so the body was not read. */
  | { readonly kind: "gated"; readonly version: unknown }
  /**
   * The write of an earlier settlement failed. Without `failed`, the write is not repeated. With
   * `refused`, only its delay was at fault.
   */
  | { readonly kind: "writeFailed"; readonly failed?: FailedWrite; readonly refused?: RefusedDelay }
  /** The worker is stopping, or the message arrived after the stop was requested. */
  | { readonly kind: "shutdown"; readonly unstarted?: true }
  /** The queue is paused. With an `error`, the handler of this message has asked for the pause. */
  | { readonly kind: "paused"; readonly unstarted?: true; readonly error?: unknown }
  /** The worker has prefetched more messages than it can start soon. */
  | { readonly kind: "surplus"; readonly unstarted?: true };

export interface FailedWrite {
  /** The settlement that needed the write, such as a dead letter. */
  readonly settlement: Settlement;
  /** The number of times that the write has failed, including this time. */
  readonly failures: number;
  /** Time since the first failure, in milliseconds. */
  readonly forMs: number;
  /** True if the message keeps crashing workers. A copy would lose the evidence of that. */
  readonly crashesWorkers?: boolean;
}

/** A retry or a release whose delay the broker has refused. */
export interface RefusedDelay {
  readonly settlement: Extract<Settlement, { kind: "retry" | "release" }>;
  /** The kind of outcome that led to the settlement. */
  readonly cause: Outcome["kind"];
  /** The handler's error, unless the worker has dropped it during an earlier wait. */
  readonly error: unknown;
}

/**
 * The resolved options that a decision reads. A handler's own `maxAttempts` and `retry` override
 * the client's.
 */
export interface DecideOptions {
  /** The strategy for an unknown URN. Undefined means `fail`. */
  readonly onUnknownUrn?: UnknownUrnStrategy | undefined;
  /** Maximum number of attempts, including the first. It is at least 1. */
  readonly maxAttempts: number;
  readonly deadLetter: boolean;
  /**
   * A name turns dead-lettering on and null turns it off. Undefined derives the name from the
   * queue.
   */
  readonly deadLetterQueue?: string | null | undefined;
  /** Replaces the broker's default suffix when the name is derived. */
  readonly deadLetterSuffix?: string | undefined;
  readonly deadLetterStack?: boolean | undefined;
  /** The backoff, and the maximum local delay. */
  readonly retry: Backoff;
  /** Delay of an unknown URN's release, in milliseconds. */
  readonly unknownUrnReleaseDelayMs: number;
}

export interface DecisionInput {
  readonly subject: Subject;
  readonly policy: SettlementPolicy;
  readonly options: DecideOptions;
}

export interface Decision {
  /** What the transport tells the broker. */
  readonly settlement: Settlement;
  /** Milliseconds to wait in the worker before settling, with the lease extended. 0 for none. */
  readonly localDelayMs: number;
  /** The requested delay. Set only if the broker's or the worker's limit has shortened it. */
  readonly requestedMs?: number;
  /** True if the local delay is the default backoff, which the user has not asked for. */
  readonly isDefaultWait?: true;
  /** True for a retry that the broker is not told of: the worker runs the next attempt itself. */
  readonly isInPlace?: true;
}

/** A retry or a release whose delay is provided by a timer in the companion. */
export type TimedSettlement = Settlement & {
  /** The fallback if the timer cannot be stored: a decision that needs only the broker. */
  readonly instead?: Decision;
};
