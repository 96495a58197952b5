/**
 * The ending of a message whose retry copy or record is larger than the broker allows.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Delivery, Settlement } from "../../transports/kit/transport.ts";
import { deadLetterQueueOf, type DecideOptions } from "../delivery/decide.ts";

/**
 * The settlement that replaces one whose write is too large. The broker took the body once, so its unchanged bytes
 * go to the dead-letter queue. That also happens with dead-lettering off, because the message has attempts left
 * that it cannot use. Where the bytes do not fit either, the broker's own dead-letter queue takes the message.
 *
 * @returns Undefined when nothing else can be tried: the message stays on its queue.
 */
export function smallerSettlement(
  refused: Settlement,
  { queue, body }: Pick<Delivery, "queue" | "body">,
  policy: SettlementPolicy,
  options: Pick<DecideOptions, "deadLetterQueue" | "deadLetterSuffix">,
): Settlement | undefined {
  if (refused.kind === "deadLetter") {
    if (refused.record !== body) return { ...refused, record: body };
  } else if (refused.kind !== "retry" && refused.kind !== "release") return undefined;
  else if (options.deadLetterQueue !== null && policy.exhaustedOff !== "native") {
    const to = deadLetterQueueOf(queue, policy, options);
    return { kind: "deadLetter", record: body, queue: to, reason: "failed" };
  }
  if (policy.exhaustedOff !== "native") return undefined;
  return { kind: "deadLetterNatively", reason: "too large for a copy or a record" };
}

/** The text of the warning `tooLarge`: what was refused, and where the message goes. */
export function tooLargeText(error: unknown, smaller: Settlement | undefined): string {
  const ending = smaller === undefined
    ? "the message stays on its queue until that limit is raised"
    : smaller.kind === "deadLetter"
    ? `its unchanged bytes go to '${smaller.queue}'`
    : "it goes to the broker's own dead-letter queue";
  return `${messageOf(error)}; ${ending}`;
}
