/**
 * Publishes due _timers_ (delayed messages in the companion) to the broker for the `Releaser`, and
 * distinguishes a broker outage from a problem with one message.
 *
 * @module
 */

import { asError, codeOf } from "../../../core/thrown.ts";
import { callAsPromise, withTimeout } from "../../../internal/util/timeouts.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { reportFailures } from "../../../runtime/publish/publish_errors.ts";
import { isTooLargeError } from "../../../transports/kit/rules.ts";
import type { PublishOutcome } from "../../../transports/kit/transport.ts";
import type { Timer } from "./timer.ts";

/** The result of a publish, with one outcome for each message, in order. */
export interface BatchResult {
  readonly outcomes: readonly PublishOutcome[];
  /** True if the broker was unreachable or did not answer, so no single message is at fault. */
  readonly isOutage: boolean;
}

/**
 * Publishes messages as one batch, and never rejects. A broker may refuse a whole batch because of
 * one message, so refused messages are also tried individually.
 *
 * @param untilMs The deadline, by `Clock.elapsed`. Another process may claim the timers soon after.
 */
export async function publishDue(
  host: CompanionHost,
  queue: string,
  messages: readonly Timer["message"][],
  untilMs: number,
): Promise<BatchResult> {
  const batchResult = await publishBatch(host, queue, messages, untilMs);
  const [outcomes, lastIndex] = [[...batchResult.outcomes], messages.length - 1];
  const tryAlone = async (index: number): Promise<boolean> => {
    outcomes[index] = (await publishBatch(host, queue, [messages[index]!], untilMs)).outcomes[0]!;
    return outcomes[index].status === "confirmed";
  };
  // "Too large" may describe the whole batch, so give each such message a publish of its own.
  for (const [index, outcome] of batchResult.outcomes.entries()) {
    if (lastIndex > 0 && outcome.status === "failed" && isTooLargeError(outcome.error)) {
      await tryAlone(index);
    }
  }
  const isBatchRefused = lastIndex > 0 && !batchResult.isOutage &&
    outcomes.every(({ status }) => status === "failed");
  // Try the first and the last message alone, and the rest only if either succeeds. Starting with
  // the first preserves the order in case the broker has only just recovered.
  if (isBatchRefused && (await tryAlone(0) || await tryAlone(lastIndex))) {
    for (let index = 1; index <= lastIndex; index++) {
      if (outcomes[index]!.status === "failed") await tryAlone(index);
    }
  }
  if (!host.closing.aborted) reportFailures(host, queue, outcomes);
  return { ...batchResult, outcomes };
}

async function publishBatch(
  host: CompanionHost,
  queue: string,
  messages: readonly Timer["message"][],
  untilMs: number,
): Promise<BatchResult> {
  const { clock, transport, connect } = host;
  const remainingMs = untilMs - clock.elapsed();
  try {
    if (remainingMs <= 0) {
      throw new Error("the process was blocked until its lease on the timers had almost expired");
    }
    return await withTimeout(remainingMs, clock, undefined, async (signal) => {
      await connect(signal);
      const outcomes = messages.length === 0
        ? []
        : await callAsPromise(() => transport.publish(queue, messages, { signal }));
      return { outcomes, isOutage: signal.aborted || outcomes.some(isUnanswered) };
    });
  } catch (thrown) {
    // A transport rejects only if it has sent nothing, so the outcome is not `uncertain`.
    const error = asError(thrown);
    return { outcomes: messages.map(() => ({ status: "failed", error })), isOutage: true };
  }
}

function isUnanswered(outcome: PublishOutcome): boolean {
  if (outcome.status !== "failed") return outcome.status === "uncertain";
  return [outcome.error, outcome.error.cause].some((error) => codeOf(error) === "connection");
}
