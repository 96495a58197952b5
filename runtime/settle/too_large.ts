/**
 * Chooses what `WriteRecovery` does when a retry copy or a dead letter is too large for the broker.
 *
 * The dead-letter queue must accept messages as large as the work queue does, or the message cannot
 * move there.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Delivery, Settlement } from "../../transports/kit/transport.ts";
import { deadLetterQueueOf } from "../delivery/dead_letters.ts";
import type { DecideOptions } from "../delivery/decision.ts";

/**
 * Returns the settlement that replaces one whose write was too large.
 *
 * The broker accepted the body once, so the unchanged bytes go to the dead-letter queue. This
 * applies even with dead-lettering off, because the message has attempts left that it cannot use.
 * If those bytes do not fit either, the message goes to the broker's own dead-letter queue, if any.
 * Service Bus has one (`exhaustedOff` is "native"), and a retry or release goes straight there.
 *
 * @returns Undefined if nothing else can be tried, in which case the message stays on its queue.
 */
export function smallerSettlement(
  oversized: Settlement,
  { queue, body }: Pick<Delivery, "queue" | "body">,
  policy: SettlementPolicy,
  options: Pick<DecideOptions, "deadLetterQueue" | "deadLetterSuffix">,
): Settlement | undefined {
  if (oversized.kind === "deadLetter") {
    if (oversized.record !== body) return { ...oversized, record: body };
  } else if (oversized.kind !== "retry" && oversized.kind !== "release") return undefined;
  else if (options.deadLetterQueue !== null && policy.exhaustedOff !== "native") {
    const deadLetterQueue = deadLetterQueueOf(queue, policy, options);
    return { kind: "deadLetter", record: body, queue: deadLetterQueue, reason: "failed" };
  }
  if (policy.exhaustedOff !== "native") return undefined;
  return { kind: "deadLetterNatively", reason: "too large for a copy or a record" };
}

/** Returns the text of the `tooLarge` warning: what was rejected, and where the message goes. */
export function tooLargeText(error: unknown, replacement: Settlement | undefined): string {
  const consequence = replacement === undefined
    ? "the message stays on its queue until the size limit is raised"
    : replacement.kind === "deadLetter"
    ? `the original message goes unchanged to '${replacement.queue}'`
    : "the message goes to the broker's own dead-letter queue";
  return `${messageOf(error)}; ${consequence}`;
}
