/**
 * Turns the _outcome_ of a delivery (what happened) into a _settlement_ (what the broker is told).
 * It is a pure function of the outcome, the user's options, and the _policy_ that describes the
 * broker. `decision.ts` defines these inputs, the settlements and their _writes_.
 *
 * A `Pace` says where a delay is spent: at the broker, or in the worker before it settles (a
 * _local_ delay). Kafka has _tiers_ instead, retry topics with fixed delays. A client may also have
 * a _companion_, a store whose timers delay messages in place of the broker.
 *
 * Policy fields that end in "off" say what happens when dead-lettering is turned off.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { clampAttempts } from "../../core/attempts.ts";
import { deadLetterBlock } from "../../core/dead_letter.ts";
import { describeVersion } from "../../core/version_gate.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { truncateText } from "../../core/shorten.ts";
import { type Edit, reemit } from "../../core/splice.ts";
import { codeOf, describeCauses, formatStackFrames, orUndefined } from "../../core/thrown.ts";
import type { OffRoute, RetryDelay, SettlementPolicy } from "../../transports/kit/policy.ts";
import { isDelayRefusal } from "../../transports/kit/rules.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import {
  backoffPace,
  delayMethodOf,
  type Pace,
  releasePace,
  retryDelayMs,
  retryPace,
} from "../api/retry.ts";
import {
  originalQueue,
  toDeadLetterQueue,
  toNativeDeadLetterQueue,
  writesDeadLetters,
} from "./dead_letters.ts";
import type {
  DecideOptions,
  Decision,
  DecisionInput,
  FailedWrite,
  Outcome,
  RefusedDelay,
  Subject,
} from "./decision.ts";

/** Maximum length of a dead letter's `error`, which may quote a whole response. */
const MAX_ERROR_LENGTH = 65_536;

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

/**
 * Returns the body with a new `attempts` and, for a dead letter, `dead_letter`. The rest is kept,
 * except that the field alias `urn` becomes `job` and forbidden fields are dropped. Contract: C56.
 */
function editedBody({ subject }: DecisionInput, edit: Omit<Edit, "canonical">): Uint8Array {
  return reemit(subject.body, { ...edit, canonical: subject.canonical === true });
}
