/**
 * The decision tables of the contract as one pure function: what a delivery's outcome means for the
 * broker that it came from.
 *
 * @module
 */

import { saturate } from "../../core/attempts.ts";
import { isBlank } from "../../core/blank.ts";
import { deadLetterBlock } from "../../core/dead_letter.ts";
import { describeVersion } from "../../core/version_gate.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { type Edit, reemit } from "../../core/splice.ts";
import { causesOf, codeOf, framesOf, orUndefined } from "../../core/thrown.ts";
import type { OffRoute, RetryDelay, SettlementPolicy } from "../../transports/kit/policy.ts";
import { isDelayRefusal } from "../../transports/kit/rules.ts";
import type { DeadLetterReason, Settlement } from "../../transports/kit/transport.ts";
import type { RetryOptions, UnknownUrnStrategy } from "../api/options.ts";
import { type Pace, releasePace, retryDelayMs, retryPace } from "../api/retry.ts";

/**
 * The delivery that an outcome is about, with the time and the random source that the decision may
 * use.
 */
export interface Subject {
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** `meta.queue` of a readable body. */
  readonly metaQueue?: string | null | undefined;
  /**
   * `canonical` of the body's validation; true skips a second scan of `data` for a retry copy or a
   * dead letter.
   */
  readonly canonical?: boolean | undefined;
  /** Earlier deliveries, 0-based, body and broker counters combined. */
  readonly reconciled: number;
  /**
   * True if requeueing would use one of the last deliveries that the broker allows, and the message
   * is not ordered.
   */
  readonly isNearLimit?: boolean | undefined;
  /**
   * True if the message is a copy of such a message, so that the transport requeues it as another
   * copy.
   */
  readonly isCopy?: boolean | undefined;
  /** The current time, in Unix milliseconds. */
  readonly nowMs: number;
  /** A number of at least 0 and below 1, for jitter. */
  readonly random: number;
}

/** The outcome of the work on a delivery. */
export type Outcome =
  /** The handler returned. */
  | { readonly kind: "handled" }
  /** The handler threw, or ran past its time-out. `NonRetriableError` and `RetryAfterError` are obeyed. */
  | { readonly kind: "failed"; readonly error: unknown }
  /**
   * The handler threw a `DeferError`: the message is requeued, without using an attempt if the
   * broker allows that.
   */
  | { readonly kind: "deferred"; readonly error: unknown }
  /** No handler ran, because the message crashed a worker while it was running alone. */
  | { readonly kind: "neverSettled"; readonly error: Error }
  /** No handler for the URN of a readable body. */
  | { readonly kind: "unknown_urn"; readonly error: Error }
  /** The body cannot be read, has no identity or another version. */
  | { readonly kind: "poison"; readonly cause: string }
  /** The broker's metadata has another schema version, so the body was not read. */
  | { readonly kind: "gated"; readonly version: unknown }
  /** The write of an earlier settlement failed; without `failed` it may not be tried again. */
  | { readonly kind: "writeFailed"; readonly failed?: FailedWrite }
  /** The worker stops, or the message came after the stop was requested. */
  | { readonly kind: "shutdown"; readonly unstarted?: true }
  /** The queue is paused. With an `error`, the handler of this message has asked for the pause. */
  | { readonly kind: "paused"; readonly unstarted?: true; readonly error?: unknown }
  /** The worker has prefetched more messages than it can start soon. */
  | { readonly kind: "surplus"; readonly unstarted?: true };

/** A write that failed. */
export interface FailedWrite {
  /** The settlement whose write failed. */
  readonly settlement: Settlement;
  /** Number of its failures, this one included. */
  readonly failures: number;
  /** Time since the first failure, in milliseconds. */
  readonly forMs: number;
}

/**
 * The options that a decision reads, resolved; a handler's own `maxAttempts` and `retry` override the
 * client's.
 */
export interface DecideOptions {
  /** Strategy for an unknown URN; undefined = not set = `fail`. */
  readonly onUnknownUrn?: UnknownUrnStrategy | undefined;
  /** Maximum number of attempts, the first included; 1 or more. */
  readonly maxAttempts: number;
  /** True when dead-lettering is on. */
  readonly deadLetter: boolean;
  /**
   * A name turns dead-lettering on and null turns it off. Undefined derives the name from the
   * queue.
   */
  readonly deadLetterQueue?: string | null | undefined;
  /** Replaces the broker's own suffix of a derived name. */
  readonly deadLetterSuffix?: string | undefined;
  /** Adds the stack trace of an error to its dead letter. */
  readonly deadLetterStack?: boolean | undefined;
  /** The back-off, and the maximum local delay. */
  readonly retry: Required<RetryOptions>;
  /** Delay of an unknown URN's release, in milliseconds. */
  readonly unknownUrnReleaseDelayMs: number;
}

/** The decision about a delivery. */
export interface Decision {
  /** The settlement that the transport makes. */
  readonly settlement: Settlement;
  /** Wait in the worker before the settlement, in milliseconds, with the lease extended; 0 = none. */
  readonly localDelayMs: number;
  /** The delay that was asked for, only set when the broker's or the worker's limit cut it. */
  readonly requestedMs?: number;
}

/** A retry or a release that the companion makes. */
export type TimedSettlement = Settlement & {
  /** The broker's own way, for when the companion fails. */
  readonly instead?: Decision;
};

/** The decision about every message that was handled. */
export const ACK: Decision = /* @__PURE__ */ Object.freeze({
  settlement: /* @__PURE__ */ Object.freeze({ kind: "ack" }),
  localDelayMs: 0,
});

/**
 * Decides how a delivery is settled. Pure: the same input gives the same answer, nothing is
 * changed, and the body is only read to make a dead letter or a retry copy.
 *
 * An `ack` for anything but `handled` is a drop. The `body` of a retry is made when it is read, so
 * a broker that counts natively pays nothing for it.
 *
 * @param outcome How the work ended.
 * @param subject The delivery.
 * @param policy The rules of the transport instance.
 * @param options The resolved options.
 * @returns The settlement, and the local delay before it.
 * @throws {BabelQueueError} `invalid_envelope` when a `failed` or `unknown_urn` delivery has a
 *   body that is not a JSON object, so that no dead letter can be made; reading the `body` of its
 *   retry throws the same.
 *
 * @example Settle a message that cannot be read
 * ```ts
 * import { memory } from "@bq/core";
 * import { decide } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const delivery = {
 *   queue: "orders",
 *   body: new TextEncoder().encode("not json"),
 *   reconciled: 0,
 *   nowMs: 1_760_000_000_000,
 *   random: 0.5,
 * };
 * const options = {
 *   maxAttempts: 3,
 *   deadLetter: true,
 *   retry: { baseMs: 0, multiplier: 1, maxMs: 0, jitter: "none", maxLocalDelayMs: 30_000 },
 *   unknownUrnReleaseDelayMs: 0,
 * } as const;
 * const outcome = { kind: "poison", cause: "not JSON" } as const;
 * const { settlement } = decide(outcome, delivery, memory().policy, options);
 * assert(settlement.kind === "deadLetter");
 * assert.equal(settlement.queue, "orders.dlq");
 * ```
 */
export function decide(
  outcome: Outcome,
  subject: Subject,
  policy: SettlementPolicy,
  options: DecideOptions,
): Decision {
  const of: Case = { subject, policy, options };
  switch (outcome.kind) {
    case "handled":
      return ACK;
    case "failed":
      return failed(of, "failed", outcome.error);
    case "deferred":
      return deferred(of, outcome.error);
    case "neverSettled":
      return exhausted(of, "failed", outcome.error, saturate(subject.reconciled));
    case "unknown_urn":
      return unknownUrn(of, outcome.error);
    case "poison":
      return poison(of, outcome.cause);
    case "gated":
      return gated(of, outcome.version);
    case "writeFailed":
      return writeFailed(policy, outcome.failed);
    case "shutdown":
    case "paused":
    case "surplus":
      return requeued(policy, outcome.unstarted);
  }
}

/**
 * The outcome of work that threw.
 *
 * @param error What it threw.
 * @returns The outcome.
 */
export function thrownOutcome(error: unknown): Outcome {
  return { kind: codeOf(error) === "deferred" ? "deferred" : "failed", error };
}

function requeued({ shutdown: kind }: SettlementPolicy, unstarted: true | undefined): Decision {
  return {
    settlement: kind === "return" && unstarted ? { kind, unstarted } : { kind },
    localDelayMs: 0,
  };
}

/** Ordinal of this delivery, saturated. Contract: C138, C139a. */
function countedOf({ subject }: Case): number {
  return saturate(subject.reconciled + 1);
}

/** The failure route: try again below the cap, else a dead letter or the broker's way without one. Contract: G41, C138. */
function failed(of: Case, reason: "failed" | "unknown_urn", error: unknown): Decision {
  const { subject, policy, options } = of;
  const counted = countedOf(of);
  if (endsForGood(error, counted, options.maxAttempts)) {
    return exhausted(of, reason, error, counted);
  }
  const requestedMs = delayOf(error, "retry_after") ??
    retryDelayMs(options.retry, counted, subject.random);
  return retry(
    of,
    counted,
    retryPace(requestedMs, policy.retryDelay, options.retry.maxLocalDelayMs),
    () => edited(of, { attempts: counted }),
  );
}

/** Returns true when the failure of this attempt is not retried. */
export function endsForGood(error: unknown, attempt: number, maxAttempts: number): boolean {
  return attempt >= maxAttempts || isFinal(error);
}

/** No retry changes what a transport can delay, and each would repeat the effects of the handler. */
function isFinal(error: unknown): boolean {
  return codeOf(error) === "non_retriable" || isDelayRefusal(error);
}

/** The broker delays the copy of a copy. While it waited in the worker, the crash of another message would mark it. */
const COPY_DELAY = { kind: "native", maxMs: 900_000 } as const;

/** Requeued at any count: nothing was tried. A copy carries the count that came. */
function deferred(of: Case, error: unknown): Decision {
  const { subject, policy, options } = of;
  const requestedMs = delayOf(error, "deferred") ?? 0;
  if (subject.isCopy) {
    const pauseMs = releasePace(0, policy.retryDelay, options.retry.maxLocalDelayMs).localDelayMs;
    const pace = retryPace(requestedMs || pauseMs, COPY_DELAY, 0);
    return paced({ kind: "release", delayMs: pace.delayMs }, pace);
  }
  const by = subject.isNearLimit ? { kind: "local" } as const : policy.retryDelay;
  const pace = releasePace(requestedMs, by, options.retry.maxLocalDelayMs);
  // Waiting must not lead into the broker's dead-letter queue. The transport returns it as a copy with a new count.
  if (subject.isNearLimit) return paced({ kind: "return", unstarted: true }, pace);
  if (policy.release === "unbounded") {
    return paced({ kind: "release", delayMs: pace.delayMs }, pace);
  }
  const attempts = saturate(subject.reconciled);
  return retry(of, attempts, pace, () => edited(of, { attempts }));
}

/** Returns the wait that a handler or the option `retry` has asked for, if the broker's tier is shorter. */
export function cutByTier(
  outcome: Outcome,
  { settlement }: Decision,
  by: RetryDelay,
  options: Pick<DecideOptions, "retry">,
): number | undefined {
  // A timer of the companion has a delay of its own.
  if (by.kind !== "tiers" || settlement.kind !== "retry" || settlement.delayMs > 0) {
    return undefined;
  }
  const requestedMs = outcome.kind === "failed"
    ? delayOf(outcome.error, "retry_after") ?? retryDelayMs(options.retry, settlement.attempts, 1)
    : outcome.kind === "deferred" && delayOf(outcome.error, "deferred") || 0;
  return requestedMs > (by.waitsMs?.(settlement.attempts) ?? Infinity) ? requestedMs : undefined;
}

/** The wait that the handler asked for. It is unchecked when the error was changed, or made by another copy of this library. */
export function delayOf(error: unknown, code: "retry_after" | "deferred"): number | undefined {
  if (codeOf(error) !== code) return undefined;
  const delayMs = orUndefined(() => (error as { delayMs?: unknown }).delayMs);
  return typeof delayMs === "number" && delayMs >= 0 && delayMs < Infinity ? delayMs : undefined;
}

function exhausted(
  of: Case,
  reason: "failed" | "unknown_urn",
  error: unknown,
  counted: number,
): Decision {
  const plain = deadLetterBlock({
    reason,
    error,
    originalQueue: originalQueue(of),
    attempts: counted,
    failedAtMs: of.subject.nowMs,
  });
  const withStack = of.options.deadLetterStack && plain.error !== null;
  const block = withStack
    ? { ...plain, error: plain.error + framesOf(error) + causesOf(error) }
    : plain;
  if (recordsOn(of)) {
    return record(
      of,
      reason,
      edited(of, { attempts: counted, deadLetter: block }),
    );
  }
  if (of.policy.exhaustedOff === "drop") return ACK;
  const why = counted >= of.options.maxAttempts ? "max attempts exhausted" : "not retriable";
  return native(why, block.error);
}

/** Contract: C144–C148, G33. */
function unknownUrn(of: Case, error: Error): Decision {
  const { subject, policy, options } = of;
  switch (options.onUnknownUrn ?? "fail") {
    case "fail":
      return failed(of, "unknown_urn", error);
    case "delete":
      return ACK;
    case "dead_letter": {
      if (!recordsOn(of)) return ACK; // opted out: degrades to delete
      const attempts = saturate(subject.reconciled);
      const deadLetter = deadLetterBlock({
        reason: "unknown_urn",
        error: null,
        originalQueue: originalQueue(of),
        attempts,
        failedAtMs: subject.nowMs,
      });
      return record(of, "unknown_urn", edited(of, { attempts, deadLetter }));
    }
    case "release": {
      const pace = releasePace(
        options.unknownUrnReleaseDelayMs,
        policy.retryDelay,
        options.retry.maxLocalDelayMs,
      );
      if (policy.release === "unbounded") {
        return paced({ kind: "release", delayMs: pace.delayMs }, pace);
      }
      const counted = countedOf(of);
      if (counted >= options.maxAttempts) return exhausted(of, "unknown_urn", error, counted);
      return retry(of, counted, pace, () => edited(of, { attempts: counted }));
    }
  }
}

/** Contract: C151–C156, G31, G33. */
function poison(of: Case, cause: string): Decision {
  const { subject, policy, options } = of;
  if (policy.poison.deletable && options.onUnknownUrn === "delete") return ACK;
  const on = recordsOn(of);
  // With dead letters off, the strategy `dead_letter` means that the queue is opted out.
  const off = options.onUnknownUrn === "dead_letter" ? policy.poison.optedOut : policy.poison.off;
  const route: OffRoute = on ? "deadLetter" : off;
  switch (route) {
    case "deadLetter": {
      const block = poisonBlock({
        cause,
        originalQueue: subject.queue, // the body is untrusted, its meta.queue too
        attempts: saturate(subject.reconciled),
        failedAtMs: subject.nowMs,
      });
      return record(of, "poison", poisonRecord(subject.body, block));
    }
    case "retry": {
      const counted = countedOf(of);
      if (counted >= options.maxAttempts) return ACK;
      const requestedMs = retryDelayMs(options.retry, counted, subject.random);
      const pace = retryPace(requestedMs, policy.retryDelay, options.retry.maxLocalDelayMs);
      return retry(of, counted, pace, () => subject.body);
    }
    case "native":
      return native("poison", `Undecodable BabelQueue body: ${cause}`);
    case "leave":
      return { settlement: { kind: "leave" }, localDelayMs: 0 };
    case "drop":
      return ACK;
  }
}

/** Settled at first sight, whatever the counters say; `release` counts as `fail`. Contract: C81, G24, G25, G31. */
function gated(of: Case, version: unknown): Decision {
  if (of.options.onUnknownUrn === "delete") return ACK;
  if (recordsOn(of)) return record(of, "gated", of.subject.body);
  switch (of.policy.gatedOff) {
    case "leave":
      return { settlement: { kind: "leave" }, localDelayMs: 0 };
    case "native":
      return native("unsupported schema version", describeVersion(version));
    default:
      return ACK;
  }
}

function writeFailed({ writeFailed: rule }: SettlementPolicy, failed?: FailedWrite): Decision {
  if (rule.kind !== "again") {
    return { settlement: { kind: rule.kind }, localDelayMs: rule.localDelayMs };
  }
  const { localDelayMs, maxLocalDelayMs, forMs } = rule;
  if (failed === undefined || failed.forMs >= forMs) {
    return { settlement: { kind: "return" }, localDelayMs };
  }
  const waitMs = Math.min(localDelayMs * 2 ** (failed.failures - 1), maxLocalDelayMs);
  return { settlement: failed.settlement, localDelayMs: waitMs };
}

function retry(of: Case, attempts: number, pace: Pace, body: () => Uint8Array): Decision {
  // Nothing can be produced and nothing is settled: as after a failed write. Contract: K25.
  if (of.policy.retry === "impossible") return writeFailed(of.policy);
  let made: Uint8Array | undefined;
  const settlement: Settlement = {
    kind: "retry",
    attempts,
    delayMs: pace.delayMs,
    get body(): Uint8Array {
      return made ??= body();
    },
  };
  return paced(settlement, pace);
}

function paced(settlement: Settlement, { localDelayMs, requestedMs }: Pace): Decision {
  return requestedMs === undefined
    ? { settlement, localDelayMs }
    : { settlement, localDelayMs, requestedMs };
}

/** Maximum description that goes with a native dead-lettering, in UTF-16 units. Contract: A15. */
const MAX_DESCRIPTION = 4096;

/** Everything that a decision is made from. */
export interface Case {
  /** The delivery. */
  readonly subject: Subject;
  /** The rules of the broker. */
  readonly policy: SettlementPolicy;
  /** The rules of the user. */
  readonly options: DecideOptions;
}

/** Returns true when dead letters are written at all. Contract: G30. */
export function recordsOn(
  { options }: {
    readonly options: Pick<DecideOptions, "deadLetter" | "deadLetterQueue" | "onUnknownUrn">;
  },
): boolean {
  if (options.deadLetterQueue === null) return false;
  return options.deadLetterQueue !== undefined || options.deadLetter ||
    options.onUnknownUrn === "dead_letter";
}

/** The body of a readable message with another count and, for a dead letter, the block. Contract: C56. */
export function edited({ subject }: Case, edit: Omit<Edit, "canonical">): Uint8Array {
  return reemit(subject.body, { ...edit, canonical: subject.canonical === true });
}

/** A message for the dead-letter queue. */
export function record(of: Case, reason: DeadLetterReason, bytes: Uint8Array): Decision {
  const queue = deadLetterQueueOf(of.subject.queue, of.policy, of.options);
  return { settlement: { kind: "deadLetter", record: bytes, queue, reason }, localDelayMs: 0 };
}

/** The dead-letter queue of a queue: the configured name, else the derived one. Contract: G34. */
export function deadLetterQueueOf(
  queue: string,
  policy: SettlementPolicy,
  options: Pick<DecideOptions, "deadLetterQueue" | "deadLetterSuffix">,
): string {
  return options.deadLetterQueue ?? policy.deadLetterQueue(queue, options.deadLetterSuffix);
}

/** Dead-letters natively, with a reason for the operator. Contract: A14, A15. */
export function native(reason: string, description: string | null): Decision {
  if (description === null) {
    return { settlement: { kind: "deadLetterNatively", reason }, localDelayMs: 0 };
  }
  // The cut may fall inside a surrogate pair.
  const cut = description.slice(0, MAX_DESCRIPTION).toWellFormed();
  return { settlement: { kind: "deadLetterNatively", reason, description: cut }, localDelayMs: 0 };
}

/** The queue for `original_queue` of a readable message. Contract: C109, G35. */
export function originalQueue({ subject, policy }: Case): string {
  const { metaQueue } = subject;
  const source = policy.originalQueueOf?.(subject.queue) ?? policy.originalQueue;
  if (source === "received" || typeof metaQueue !== "string") return subject.queue;
  return isBlank(metaQueue) ? subject.queue : metaQueue;
}
