/**
 * The warnings of a worker that starts.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { choicesOf } from "../delivery/choices.ts";
import { BATCH_WAIT_SHARE } from "../flow/backlog.ts";
import type { WarningCode } from "../api/events.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/**
 * The warnings that a worker gives before its first message. Contract: K25, G56.
 *
 * @param deadLetterSet True when the user has decided for or against dead letters.
 */
export function startWarnings(
  env: Pick<DeliveryEnvironment, "router" | "options" | "transport">,
  queues: readonly string[],
  deadLetterSet: boolean,
): readonly (readonly [WarningCode, string])[] {
  const { router, options, transport: { policy } } = env;
  const choices = choicesOf(policy);
  const warnings: [WarningCode, string][] = [];
  if (router.size === 0) {
    warnings.push(["noHandlers", "no handler is registered: every message has an unknown URN"]);
  }
  // Service Bus keeps such messages in its own dead-letter sub-queue.
  if (!deadLetterSet && !choices.keepsExhausted) {
    const text = "deadLetter is not set: messages that finally fail are dropped";
    warnings.push(["deadLetterNotSet", text]);
  }
  if (policy.retry === "impossible" && options.maxAttempts > 1 && !options.companion) {
    const hint = policy.retryHint === undefined ? "" : `; ${policy.retryHint}`;
    const text = `'${policy.broker}' cannot retry a message with these settings${hint}`;
    warnings.push(["retryImpossible", text]);
  }
  const batchWaitMs = Math.max(...queues.map((queue) => router.maxWaitMs(queue)));
  const longestMs = BATCH_WAIT_SHARE * choices.maxWaitMs;
  if (batchWaitMs > longestMs) {
    const text =
      `a batch waits ${longestMs} ms, not its maxWaitMs of ${batchWaitMs}: '${policy.broker}' would redeliver it`;
    warnings.push(["delayCut", text]);
  }
  for (const queue of queues) {
    if (!isDeadLetterQueue(queue, options, policy)) continue;
    const text = `'${queue}' is named like a dead-letter queue: a failed message goes to ` +
      `'${
        policy.deadLetterQueue(queue, options.deadLetterSuffix)
      }', and loses its earlier dead_letter`;
    warnings.push(["deadLetterWorker", text]);
  }
  return warnings;
}

function isDeadLetterQueue(
  queue: string,
  { deadLetterSuffix }: ResolvedOptions,
  policy: SettlementPolicy,
): boolean {
  const name = orUndefined(() => policy.deadLetterQueue("q", deadLetterSuffix));
  const [, suffix] = /^q(.+)$/.exec(name ?? "") ?? [];
  return suffix !== undefined && queue.length > suffix.length && queue.endsWith(suffix);
}
