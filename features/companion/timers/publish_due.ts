/**
 * Publishes the messages of due timers, and tells an outage of the broker from the fault of one message.
 *
 * @module
 */

import { asError, codeOf } from "../../../core/thrown.ts";
import { promiseOf, withTimeout } from "../../../internal/util/time_outs.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { reportFailures } from "../../../runtime/publish/publish_errors.ts";
import { isTooLargeError } from "../../../transports/kit/rules.ts";
import type { PublishOutcome } from "../../../transports/kit/transport.ts";
import type { Timer } from "./timer.ts";

/** The outcomes of a publish. `isOutage` says that the broker has not answered, so that no message is at fault. */
export interface Sent {
  readonly outcomes: readonly PublishOutcome[];
  readonly isOutage: boolean;
}

/** It never rejects. A broker may refuse a whole batch for one message, so refused ones are also tried alone. */
export async function publishDue(
  host: CompanionHost,
  queue: string,
  messages: readonly Timer["message"][],
  untilMs: number,
): Promise<Sent> {
  const sent = await publishBatch(host, queue, messages, untilMs);
  const [outcomes, last] = [[...sent.outcomes], messages.length - 1];
  const goesAlone = async (at: number): Promise<boolean> => {
    outcomes[at] = (await publishBatch(host, queue, [messages[at]!], untilMs)).outcomes[0]!;
    return outcomes[at].status === "confirmed";
  };
  for (const [at, outcome] of sent.outcomes.entries()) {
    if (last > 0 && outcome.status === "failed" && isTooLargeError(outcome.error)) {
      await goesAlone(at);
    }
  }
  const isRefused = last > 0 && !sent.isOutage &&
    outcomes.every(({ status }) => status === "failed");
  // The first goes first, in case the broker has only just come back.
  if (isRefused && (await goesAlone(0) || await goesAlone(last))) {
    for (let at = 1; at <= last; at++) if (outcomes[at]!.status === "failed") await goesAlone(at);
  }
  if (!host.closing.aborted) reportFailures(host, queue, outcomes);
  return { ...sent, outcomes };
}

/** Sends nothing after `untilMs`, when another process may soon have the timers. */
async function publishBatch(
  host: CompanionHost,
  queue: string,
  messages: readonly Timer["message"][],
  untilMs: number,
): Promise<Sent> {
  const { clock, transport, connect } = host;
  const leftMs = untilMs - clock.elapsed();
  try {
    if (leftMs <= 0) throw new Error("the process was blocked until the claim was nearly over");
    return await withTimeout(leftMs, clock, undefined, async (signal) => {
      await connect(signal);
      const outcomes = messages.length === 0
        ? []
        : await promiseOf(() => transport.publish(queue, messages, { signal }));
      return { outcomes, isOutage: signal.aborted || outcomes.some(isUnanswered) };
    });
  } catch (thrown) {
    // A transport rejects only when it has sent nothing.
    const error = asError(thrown);
    return { outcomes: messages.map(() => ({ status: "failed", error })), isOutage: true };
  }
}

function isUnanswered(outcome: PublishOutcome): boolean {
  if (outcome.status !== "failed") return outcome.status === "uncertain";
  return [outcome.error, outcome.error.cause].some((error) => codeOf(error) === "connection");
}
