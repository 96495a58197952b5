/**
 * Turns the _outcome_ of a delivery (what happened) into a _settlement_ (what the broker is told).
 * It is a pure function of the outcome, the user's options, and the _policy_ that describes the
 * broker.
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
 * A `Pace` says where a delay is spent: at the broker, or in the worker before it settles (a
 * _local_ delay). Kafka has _tiers_ instead, retry topics with fixed delays. A client may also have
 * a _companion_, a store whose timers delay messages in place of the broker.
 *
 * A _write_ is the publish that a settlement may need: of a dead letter, or of a copy to retry.
 * Policy fields that end in "off" say what happens when dead-lettering is turned off.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { clampAttempts } from "../../core/attempts.ts";
import { isBlank } from "../../core/blank.ts";
import { deadLetterBlock } from "../../core/dead_letter.ts";
import { describeVersion } from "../../core/version_gate.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { truncateText } from "../../core/shorten.ts";
import { type Edit, reemit } from "../../core/splice.ts";
import { codeOf, describeCauses, formatStackFrames, orUndefined } from "../../core/thrown.ts";
import type { OffRoute, RetryDelay, SettlementPolicy } from "../../transports/kit/policy.ts";
import { isDelayRefusal } from "../../transports/kit/rules.ts";
import type { DeadLetterReason, Settlement } from "../../transports/kit/transport.ts";
import type { Backoff, UnknownUrnStrategy } from "../api/options.ts";
import {
  backoffPace,
  delayMethodOf,
  type Pace,
  releasePace,
  retryDelayMs,
  retryPace,
} from "../api/retry.ts";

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

/** The outcome of the work on a delivery. */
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

/** A write that failed. */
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
  /** True when dead-lettering is on. */
  readonly deadLetter: boolean;
  /**
   * A name turns dead-lettering on and null turns it off. Undefined derives the name from the
   * queue.
   */
  readonly deadLetterQueue?: string | null | undefined;
  /** Replaces the broker's default suffix when the name is derived. */
  readonly deadLetterSuffix?: string | undefined;
  /** Adds the stack trace of an error to its dead letter. */
  readonly deadLetterStack?: boolean | undefined;
  /** The backoff, and the maximum local delay. */
  readonly retry: Backoff;
  /** Delay of an unknown URN's release, in milliseconds. */
  readonly unknownUrnReleaseDelayMs: number;
}

/** How and when a delivery is settled. */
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

/** Acknowledges a message: the decision for every handled message, and for a drop. */
export const ACK: Decision = /* @__PURE__ */ Object.freeze({
  settlement: /* @__PURE__ */ Object.freeze({ kind: "ack" }),
  localDelayMs: 0,
});

/**
 * Decides how a delivery is settled. It is pure: the same input gives the same answer, and nothing
 * is changed. The body is read only to create a dead letter or a retry copy.
 *
 * An `ack` for any outcome but `handled` drops the message. A retry's `body` is created lazily, so
 * it costs nothing on a broker that counts attempts itself.
 *
 * @param outcome What happened to the delivery.
 * @param subject The delivery to settle.
 * @param policy The transport's description of how its broker settles messages.
 * @param options The user's options, with their defaults applied.
 * @returns The settlement, and the local delay before it.
 * @throws {BabelQueueError} `invalid_envelope` when a `failed` or `unknown_urn` delivery has a
 *   body that is not a JSON object, so that no dead letter can be created. Reading the `body` of
 *   its retry throws the same error.
 */
export function decide(
  outcome: Outcome,
  subject: Subject,
  policy: SettlementPolicy,
  options: DecideOptions,
): Decision {
  const input: DecisionInput = { subject, policy, options };
  switch (outcome.kind) {
    case "handled":
      return ACK;
    case "failed":
      return decideFailure(input, "failed", outcome.error);
    case "deferred":
      return decideDeferral(input, outcome.error);
    case "neverSettled":
      // No handler ran, so this delivery adds no attempt to the earlier ones.
      return decideFinalFailure(input, "failed", outcome.error, clampAttempts(subject.reconciled));
    case "unknown_urn":
      return decideUnknownUrn(input, outcome.error);
    case "poison":
      return decidePoison(input, outcome.cause);
    case "gated":
      return decideUnsupportedVersion(input, outcome.version);
    case "writeFailed":
      return outcome.refused
        ? decideLocalDelay(input, outcome.refused)
        : decideFailedWrite(input, outcome.failed);
    case "shutdown":
    case "paused":
    case "surplus":
      return decideRequeue(policy, outcome.unstarted);
  }
}

/** Classifies an error from a handler: `deferred` for a `DeferError`, and otherwise `failed`. */
export function thrownOutcome(error: unknown): Outcome {
  return { kind: codeOf(error) === "deferred" ? "deferred" : "failed", error };
}

/** Requeues a message that this worker will not finish. It is `unstarted` if it was waiting. */
function decideRequeue(
  { shutdown: kind }: SettlementPolicy,
  unstarted: true | undefined,
): Decision {
  return {
    settlement: kind === "return" && unstarted ? { kind, unstarted } : { kind },
    localDelayMs: 0,
  };
}

/**
 * Returns the number of this attempt, from 1. `clampAttempts` caps a count so that it cannot overflow.
 * Contract: C138, C139a.
 */
function currentAttemptNumber({ subject }: DecisionInput): number {
  return clampAttempts(subject.reconciled + 1);
}

/**
 * Retries a failure after its backoff, unless it was the last attempt or cannot be retried.
 * Contract: G41, C138.
 */
function decideFailure(
  input: DecisionInput,
  reason: "failed" | "unknown_urn",
  error: unknown,
): Decision {
  const { subject, policy, options } = input;
  const attempt = currentAttemptNumber(input);
  if (isFinalFailure(error, attempt, options.maxAttempts)) {
    return decideFinalFailure(input, reason, error, attempt);
  }
  const requestedMs = requestedDelayMs(error, "retry_after");
  const pace = requestedMs === undefined
    ? backoffPace(options.retry, attempt, subject.random, policy)
    : retryPace(requestedMs, delayMethodOf(policy), options.retry.maxLocalDelayMs);
  return decideRetry(input, attempt, pace, () => editedBody(input, { attempts: attempt }));
}

/** Returns true when the failure of this attempt is not retried. */
export function isFinalFailure(error: unknown, attempt: number, maxAttempts: number): boolean {
  return attempt >= maxAttempts || isNonRetriable(error);
}

/**
 * Besides a `NonRetriableError`, this covers a handler that published with a delay that the
 * transport does not support. Each retry would fail alike, and repeat the effects of the handler.
 */
function isNonRetriable(error: unknown): boolean {
  return codeOf(error) === "non_retriable" || isDelayRefusal(error);
}

/**
 * How a copy (see `decideDeferral`) is delayed: at the broker, for up to 15 minutes. It should not
 * wait in the worker again, because a crash counts against every message that the worker holds.
 */
const COPY_DELAY_METHOD = { kind: "native", maxMs: 900_000 } as const;

/**
 * Postpones a message at its handler's request. This is not a failure, so `maxAttempts` does not
 * apply.
 *
 * SQS and Service Bus count every delivery, and dead-letter a message at a limit of their own. A
 * message should not be dead-lettered just for waiting, so near that limit the transport replaces
 * it with a copy, whose deliveries the broker counts from zero.
 */
function decideDeferral(input: DecisionInput, error: unknown): Decision {
  const { subject, policy, options } = input;
  const requestedMs = requestedDelayMs(error, "deferred") ?? 0;
  // Releasing a message that is already a copy publishes another copy, which carries the delay.
  if (subject.isCopy) {
    // If no delay was requested, use the pause that `releasePace` may add to prevent a busy loop.
    const defaultDelayMs =
      releasePace(0, policy.retryDelay, options.retry.maxLocalDelayMs).localDelayMs;
    const pace = retryPace(requestedMs || defaultDelayMs, COPY_DELAY_METHOD, 0);
    return decisionWithPace({ kind: "release", delayMs: pace.delayMs }, pace);
  }
  const delayMethod = subject.isNearLimit ? { kind: "local" } as const : delayMethodOf(policy);
  const pace = releasePace(requestedMs, delayMethod, options.retry.maxLocalDelayMs);
  // The first copy is made by a `return`, which carries no delay, so this time the message waits
  // in the worker. Its handler has run, but only `unstarted` makes the transport create the copy.
  if (subject.isNearLimit) return decisionWithPace({ kind: "return", unstarted: true }, pace);
  // A policy's releases are either "counted" as attempts, or "unbounded" in number.
  const releaseUsesNoAttempt = policy.release === "unbounded";
  if (releaseUsesNoAttempt) {
    return decisionWithPace({ kind: "release", delayMs: pace.delayMs }, pace);
  }
  // This policy counts a release as an attempt, so use a retry that keeps the current count.
  const attempts = clampAttempts(subject.reconciled);
  return decideRetry(input, attempts, pace, () => editedBody(input, { attempts }));
}

/**
 * Returns the delay that a handler or the option `retry` has asked for, if Kafka's tier is shorter.
 * The caller warns about it. Returns undefined otherwise.
 */
export function delayCutShortByTier(
  outcome: Outcome,
  { settlement, isInPlace }: Decision,
  delayMethod: RetryDelay,
  options: Pick<DecideOptions, "retry">,
): number | undefined {
  if (isInPlace) return undefined;
  // With tiers, a retry has a `delayMs` only if the companion delays it, and then no tier is used.
  if (delayMethod.kind !== "tiers" || settlement.kind !== "retry" || settlement.delayMs > 0) {
    return undefined;
  }
  let requestedMs = 0;
  if (outcome.kind === "failed") {
    // With 1 as the random number, this is the longest backoff that jitter allows.
    requestedMs = requestedDelayMs(outcome.error, "retry_after") ??
      retryDelayMs(options.retry, settlement.attempts, 1);
  } else if (outcome.kind === "deferred") {
    requestedMs = requestedDelayMs(outcome.error, "deferred") || 0;
  }
  const tierMs = delayMethod.waitsMs?.(settlement.attempts) ?? Infinity;
  return requestedMs > tierMs ? requestedMs : undefined;
}

/**
 * Returns the delay that a handler's error asks for. The value is validated here, because the error
 * may have been changed since it was created, or come from another copy of this library.
 */
export function requestedDelayMs(
  error: unknown,
  code: "retry_after" | "deferred",
): number | undefined {
  if (codeOf(error) !== code) return undefined;
  const delayMs = orUndefined(() => (error as { delayMs?: unknown }).delayMs);
  return typeof delayMs === "number" && delayMs >= 0 && delayMs < Infinity ? delayMs : undefined;
}

/**
 * Dead-letters or drops a message that gets no further attempt. The _block_ is the `dead_letter`
 * object that is added to the envelope to describe the failure.
 */
function decideFinalFailure(
  input: DecisionInput,
  reason: "failed" | "unknown_urn",
  error: unknown,
  attempt: number,
): Decision {
  const blockWithoutStack = deadLetterBlock({
    reason,
    error,
    originalQueue: originalQueue(input),
    attempts: attempt,
    failedAtMs: input.subject.nowMs,
  });
  const details = input.options.deadLetterStack
    ? formatStackFrames(error) + describeCauses(error)
    : "";
  const block = blockWithoutStack.error === null ? blockWithoutStack : {
    ...blockWithoutStack,
    error: truncateText(blockWithoutStack.error + details, MAX_ERROR_LENGTH),
  };
  if (writesDeadLetters(input)) {
    return toDeadLetterQueue(
      input,
      reason,
      editedBody(input, { attempts: attempt, deadLetter: block }),
    );
  }
  if (input.policy.exhaustedOff === "drop") return ACK;
  const nativeReason = attempt >= input.options.maxAttempts
    ? "max attempts exhausted"
    : "not retriable";
  return toNativeDeadLetterQueue(nativeReason, block.error);
}

/** Applies the option `onUnknownUrn` to a message that has no handler. Contract: C144–C148, G33. */
function decideUnknownUrn(input: DecisionInput, error: Error): Decision {
  const { subject, policy, options } = input;
  switch (options.onUnknownUrn ?? "fail") {
    case "fail":
      return decideFailure(input, "unknown_urn", error);
    case "delete":
      return ACK;
    case "dead_letter": {
      // `deadLetterQueue: null` overrides the strategy. A pushed message on `memory()` has that
      // setting only because its sender must keep it.
      if (!writesDeadLetters(input)) {
        const staysWithSender = policy.isVolatile && policy.exhaustedOff === "native";
        return staysWithSender ? toNativeDeadLetterQueue("unknown URN", error.message) : ACK;
      }
      const attempts = clampAttempts(subject.reconciled);
      const deadLetter = deadLetterBlock({
        reason: "unknown_urn",
        error: null,
        originalQueue: originalQueue(input),
        attempts,
        failedAtMs: subject.nowMs,
      });
      return toDeadLetterQueue(input, "unknown_urn", editedBody(input, { attempts, deadLetter }));
    }
    case "release": {
      const pace = releasePace(
        options.unknownUrnReleaseDelayMs,
        delayMethodOf(policy),
        options.retry.maxLocalDelayMs,
      );
      const releaseUsesNoAttempt = policy.release === "unbounded";
      if (releaseUsesNoAttempt) {
        return decisionWithPace({ kind: "release", delayMs: pace.delayMs }, pace);
      }
      const attempt = currentAttemptNumber(input);
      if (attempt >= options.maxAttempts) {
        return decideFinalFailure(input, "unknown_urn", error, attempt);
      }
      return decideRetry(input, attempt, pace, () => editedBody(input, { attempts: attempt }));
    }
  }
}

/**
 * Disposes of a _poison_ message, whose body cannot be read. With dead-lettering off, each broker
 * has its own rule. `onUnknownUrn` also applies to such a message, but "delete" does so only on
 * brokers that allow it. Contract: C151–C156, G31, G33.
 */
function decidePoison(input: DecisionInput, cause: string): Decision {
  const { subject, policy, options } = input;
  if (policy.poison.deletable && options.onUnknownUrn === "delete") return ACK;
  // `off` applies when the user has not asked for dead letters. `optedOut` applies when the
  // strategy asks for them, but `deadLetterQueue: null` forbids them.
  const actionWhenOff = options.onUnknownUrn === "dead_letter"
    ? policy.poison.optedOut
    : policy.poison.off;
  const action: OffRoute = writesDeadLetters(input) ? "deadLetter" : actionWhenOff;
  switch (action) {
    case "deadLetter": {
      const block = poisonBlock({
        cause,
        originalQueue: subject.queue, // the body is untrusted, its meta.queue too
        attempts: clampAttempts(subject.reconciled),
        failedAtMs: subject.nowMs,
      });
      return toDeadLetterQueue(input, "poison", poisonRecord(subject.body, block));
    }
    case "retry": {
      const attempt = currentAttemptNumber(input);
      if (attempt >= options.maxAttempts) return ACK;
      const pace = backoffPace(options.retry, attempt, subject.random, policy);
      return decideRetry(input, attempt, pace, () => subject.body);
    }
    case "native":
      return toNativeDeadLetterQueue("poison", `Undecodable BabelQueue body: ${cause}`);
    case "leave":
      return { settlement: { kind: "leave" }, localDelayMs: 0 };
    case "drop":
      return ACK;
  }
}

/**
 * Disposes of a message with an unsupported schema version at its first delivery. It is not
 * retried, nor released under `onUnknownUrn: "release"`. Contract: C81, G24, G25, G31.
 */
function decideUnsupportedVersion(input: DecisionInput, version: unknown): Decision {
  if (input.options.onUnknownUrn === "delete") return ACK;
  if (writesDeadLetters(input)) return toDeadLetterQueue(input, "gated", input.subject.body);
  switch (input.policy.gatedOff) {
    case "leave":
      return { settlement: { kind: "leave" }, localDelayMs: 0 };
    case "native":
      return toNativeDeadLetterQueue("unsupported schema version", describeVersion(version));
    default:
      return ACK;
  }
}

/**
 * Handles a dead letter or retry copy that could not be published: requeues the original, or leaves
 * it to the broker. If the policy says "again", it first repeats the write with backoff.
 */
function decideFailedWrite(input: DecisionInput, failedWrite?: FailedWrite): Decision {
  const rule = input.policy.writeFailed;
  if (rule.kind !== "again") {
    return decideCopyOfRefusedLetter(input, failedWrite, rule.copyDelayMs) ??
      { settlement: { kind: rule.kind }, localDelayMs: rule.localDelayMs };
  }
  const { localDelayMs, maxLocalDelayMs, forMs: repeatForMs } = rule;
  if (failedWrite === undefined || failedWrite.forMs >= repeatForMs) {
    return { settlement: { kind: "return" }, localDelayMs };
  }
  const waitMs = Math.min(localDelayMs * 2 ** (failedWrite.failures - 1), maxLocalDelayMs);
  return { settlement: failedWrite.settlement, localDelayMs: waitMs };
}

/** Moves a delay that the broker has refused into the worker. Contract: Q5. */
function decideLocalDelay(
  input: DecisionInput,
  { settlement, cause, error }: RefusedDelay,
): Decision {
  const { baseMs, maxLocalDelayMs } = input.options.retry;
  const pace = retryPace(settlement.delayMs, { kind: "local" }, maxLocalDelayMs);
  if (settlement.kind === "release") return decisionWithPace({ kind: "release", delayMs: 0 }, pace);
  const isDefault = baseMs === undefined && cause !== "deferred" &&
    requestedDelayMs(error, "retry_after") === undefined;
  // As in `backoffPace`, a shortened default has no `requestedMs`, and so causes no warning.
  const localPace: Pace = isDefault
    ? { delayMs: 0, localDelayMs: pace.localDelayMs, isDefaultWait: true }
    : pace;
  // The body is created again after the wait, so that the worker does not hold two meanwhile.
  const { attempts } = settlement;
  return decideRetry(input, attempts, localPace, lazyCopy(input, attempts, cause === "poison"));
}

/** Returns a function that creates a copy's body. A poison body cannot be edited. */
function lazyCopy(input: DecisionInput, attempts: number, isPoison: boolean): () => Uint8Array {
  return () => isPoison ? input.subject.body : editedBody(input, { attempts });
}

/**
 * Replaces a message whose dead letter was refused with a delayed copy, if the policy has a delay
 * for that. The copy keeps the count, so its delivery is the last attempt again. Contract: G36.
 */
function decideCopyOfRefusedLetter(
  input: DecisionInput,
  failedWrite: FailedWrite | undefined,
  delayMs: number | undefined,
): Decision | undefined {
  if (delayMs === undefined || failedWrite?.settlement.kind !== "deadLetter") return undefined;
  const { reason } = failedWrite.settlement;
  // The copy of a message with an unsupported schema version would lose that version.
  if (reason === "gated" || failedWrite.crashesWorkers) return undefined;
  const attempts = clampAttempts(input.subject.reconciled);
  const createBody = lazyCopy(input, attempts, reason === "poison");
  return decideRetry(input, attempts, { delayMs, localDelayMs: 0 }, createBody);
}

function decideRetry(
  input: DecisionInput,
  attempts: number,
  pace: Pace,
  createBody: () => Uint8Array,
): Decision {
  let cachedBody: Uint8Array | undefined;
  const settlement: Settlement = {
    kind: "retry",
    attempts,
    delayMs: pace.delayMs,
    get body(): Uint8Array {
      return cachedBody ??= createBody();
    },
  };
  const decision = decisionWithPace(settlement, pace);
  // Kafka without tiers has nowhere to publish a retry. Contract: K25.
  return input.policy.retry === "impossible" ? { ...decision, isInPlace: true } : decision;
}

function decisionWithPace(settlement: Settlement, { delayMs: _, ...localPace }: Pace): Decision {
  return { settlement, ...localPace };
}

/** Maximum length of a dead letter's `error`, which may quote a whole response. */
const MAX_ERROR_LENGTH = 65_536;

/** Maximum length of a native dead letter's description, in UTF-16 units. Contract: A15. */
const MAX_DESCRIPTION_LENGTH = 4096;

/** Everything that a decision is made from. */
export interface DecisionInput {
  readonly subject: Subject;
  readonly policy: SettlementPolicy;
  readonly options: DecideOptions;
}

/**
 * Returns true if dead-lettering is on. A named `deadLetterQueue`, `deadLetter: true` or the
 * strategy "dead_letter" turns it on, but `deadLetterQueue: null` overrides them. Contract: G30.
 */
export function writesDeadLetters(
  { options }: {
    readonly options: Pick<DecideOptions, "deadLetter" | "deadLetterQueue" | "onUnknownUrn">;
  },
): boolean {
  if (options.deadLetterQueue === null) return false;
  return options.deadLetterQueue !== undefined || options.deadLetter ||
    options.onUnknownUrn === "dead_letter";
}

/**
 * Returns the body with a new `attempts` and, for a dead letter, `dead_letter`. The rest is kept,
 * except that the field alias `urn` becomes `job` and forbidden fields are dropped. Contract: C56.
 */
export function editedBody({ subject }: DecisionInput, edit: Omit<Edit, "canonical">): Uint8Array {
  return reemit(subject.body, { ...edit, canonical: subject.canonical === true });
}

/** Returns the decision to publish `bytes` to our dead-letter queue. */
export function toDeadLetterQueue(
  input: DecisionInput,
  reason: DeadLetterReason,
  bytes: Uint8Array,
): Decision {
  const queue = deadLetterQueueOf(input.subject.queue, input.policy, input.options);
  return { settlement: { kind: "deadLetter", record: bytes, queue, reason }, localDelayMs: 0 };
}

/** Returns the configured dead-letter queue, or else derives one from `queue`. Contract: G34. */
export function deadLetterQueueOf(
  queue: string,
  policy: SettlementPolicy,
  options: Pick<DecideOptions, "deadLetterQueue" | "deadLetterSuffix">,
): string {
  return options.deadLetterQueue ?? policy.deadLetterQueue(queue, options.deadLetterSuffix);
}

/** Has the broker dead-letter a message, with a reason for the operator. Contract: A14, A15. */
export function toNativeDeadLetterQueue(reason: string, description: string | null): Decision {
  if (description === null) {
    return { settlement: { kind: "deadLetterNatively", reason }, localDelayMs: 0 };
  }
  // Truncating may split a surrogate pair.
  const truncated = description.slice(0, MAX_DESCRIPTION_LENGTH).toWellFormed();
  return {
    settlement: { kind: "deadLetterNatively", reason, description: truncated },
    localDelayMs: 0,
  };
}

/** Chooses `original_queue` for the dead letter of a readable message. Contract: C109, G35. */
export function originalQueue({ subject, policy }: DecisionInput): string {
  const { metaQueue, routedTo } = subject;
  // After a fan-out, `meta.queue` may name another service's queue.
  if (routedTo !== undefined) return routedTo;
  const queueSource = policy.originalQueueOf?.(subject.queue) ?? policy.originalQueue;
  if (queueSource === "received" || typeof metaQueue !== "string") return subject.queue;
  return isBlank(metaQueue) ? subject.queue : metaQueue;
}
