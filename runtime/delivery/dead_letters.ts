/**
 * Says whether dead letters are written, and where they go: to our dead-letter queue, or _natively_
 * to the broker's own. "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { DeadLetterReason } from "../../transports/kit/transport.ts";
import type { DecideOptions, Decision, DecisionInput } from "./decision.ts";

/** Maximum length of a native dead letter's description, in UTF-16 units. Contract: A15. */
const MAX_DESCRIPTION_LENGTH = 4096;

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
