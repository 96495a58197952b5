/**
 * Decides whether a worker may _drop_ a message: acknowledge it although no handler succeeded.
 * This follows the rules in `docs/contract/`, so that it is independent of the worker.
 *
 * @module
 */

import { type Delivered, isDeadLetterOff } from "./delivered.ts";
import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";

/** Returns true if the client's options and the transport's policy allow dropping this message. */
export function mayDrop(
  options: BabelQueueOptions,
  policy: SettlementPolicy,
  delivered: Delivered,
): boolean {
  const { onUnknownUrn = "fail", maxAttempts = 3 } = options;
  const deadLetterOff = isDeadLetterOff(options, policy);
  // `reconciled` is the number of earlier deliveries.
  const isLastAttempt = delivered.reconciled + 1 >= maxAttempts;
  // `exhaustedOff`, `poison.off` and `gatedOff` say what the transport does without dead letters.
  const dropsOnFailure = deadLetterOff && policy.exhaustedOff === "drop" && isLastAttempt;
  switch (delivered.kind) {
    case "good":
    case "foreign":
      // A message that is blamed for crashing workers fails for good, without a handler call.
      if (delivered.neverSettled) return deadLetterOff && policy.exhaustedOff === "drop";
      if (delivered.handler === null) return false;
      // `isNonRetriable` means that the handler threw a `NonRetriableError`.
      return dropsOnFailure ||
        (delivered.handler.isNonRetriable && deadLetterOff && policy.exhaustedOff === "drop");
    case "unknown": // No handler is registered for its URN.
      if (onUnknownUrn === "delete") return true;
      if (onUnknownUrn === "dead_letter") return deadLetterOff;
      if (onUnknownUrn === "release") return dropsOnFailure && policy.release === "counted";
      return dropsOnFailure;
    case "poison": {
      if (policy.poison.deletable && onUnknownUrn === "delete") return true;
      if (!deadLetterOff) return false;
      const action = onUnknownUrn === "dead_letter" ? policy.poison.optedOut : policy.poison.off;
      return action === "drop" || (action === "retry" && isLastAttempt);
    }
    case "gated": // Its broker metadata has an unsupported schema version.
      return onUnknownUrn === "delete" ||
        (deadLetterOff && (policy.gatedOff ?? "drop") === "drop");
  }
}
