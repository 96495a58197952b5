/**
 * Checks a client's configuration for likely mistakes when `WorkerPool` starts its workers.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { choicesOf } from "../delivery/choices.ts";
import { BATCH_WAIT_SHARE } from "../flow/batches.ts";
import type { WarningCode } from "../api/events.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Returns the code and text of each warning to emit before the first message. Contract: G56. */
export function startWarnings(
  env: Pick<DeliveryEnvironment, "router" | "options" | "transport">,
  queues: readonly string[],
): readonly (readonly [WarningCode, string])[] {
  const { router, options, transport: { policy } } = env;
  const choices = choicesOf(policy);
  const warnings: [WarningCode, string][] = [];
  if (router.size === 0) {
    warnings.push(["noHandlers", "no handlers are registered, so every URN is treated as unknown"]);
  }
  // A batch may use only a share of the time for which the broker lets a message go unsettled.
  const requestedBatchWaitMs = Math.max(...queues.map((queue) => router.maxWaitMs(queue)));
  const maxBatchWaitMs = BATCH_WAIT_SHARE * choices.maxWaitMs;
  if (requestedBatchWaitMs > maxBatchWaitMs) {
    const text =
      `a batch's maxWaitMs of ${requestedBatchWaitMs} is capped at ${maxBatchWaitMs} ms, ` +
      `because '${policy.broker}' would otherwise redeliver the waiting messages`;
    warnings.push(["delayCut", text]);
  }
  for (const queue of queues) {
    if (!isDeadLetterQueue(queue, options, policy)) continue;
    const text = `this worker consumes '${queue}', which is named like a dead-letter queue. A ` +
      "message that fails here goes to " +
      `'${policy.deadLetterQueue(queue, options.deadLetterSuffix)}' and loses its earlier ` +
      "dead_letter field";
    warnings.push(["deadLetterWorker", text]);
  }
  return warnings;
}

/**
 * Returns true if the queue's name ends with the dead-letter suffix. The default suffix depends on
 * the broker, so it is read from the name that the policy gives to a sample queue, "q".
 */
function isDeadLetterQueue(
  queue: string,
  { deadLetterSuffix }: ResolvedOptions,
  policy: SettlementPolicy,
): boolean {
  const sampleName = orUndefined(() => policy.deadLetterQueue("q", deadLetterSuffix));
  const [, suffix] = /^q(.+)$/.exec(sampleName ?? "") ?? [];
  return suffix !== undefined && queue.length > suffix.length && queue.endsWith(suffix);
}
