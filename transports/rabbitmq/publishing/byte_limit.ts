/**
 * Detects a queue that rejects publishes at its `max-length-bytes`. A delayed retry that falls due
 * while that queue is full is late or lost. `length_limit.ts` guards against this for `max-length`,
 * but AMQP does not report a queue's size in bytes, so a byte limit cannot be watched.
 *
 * @module
 */

import type { Fault } from "@bq/core/transport";
import type { QueueDescription } from "../connecting/management.ts";
import type { ResolvedOptions } from "../options.ts";

/**
 * Returns a warning if the queue has such a limit and its retries wait in delay queues. Those are
 * not used with `queues: "leave"` (`declare` is false) or with a delay exchange.
 *
 * @param description From the management API. Without it, the option `arguments` is used.
 */
export function byteLimitFault(
  queue: string,
  { declare, delayExchange }: ResolvedOptions,
  description?: QueueDescription,
): Fault | undefined {
  if (declare === false || delayExchange !== undefined) return undefined;
  const configuredArgs = typeof declare === "object" ? declare.arguments : {};
  const args = description?.arguments ?? configuredArgs;
  const policy = description?.effective_policy_definition;
  const overflowModes = [args["x-overflow"], policy?.["overflow"]];
  if (!overflowModes.some((mode) => String(mode).startsWith("reject-publish"))) return undefined;
  const limits = [args["x-max-length-bytes"], policy?.["max-length-bytes"]];
  const limit = Math.min(...limits.filter((n) => typeof n === "number").filter((n) => n >= 0));
  if (limit === Infinity) return undefined;
  const consequence = configuredArgs["x-queue-type"] === "classic"
    ? "is lost"
    : "arrives three to six minutes late, or later. Until then, message counts omit the retry";
  return {
    level: "warning",
    message: `'${queue}' rejects publishes at its max-length-bytes of ${limit}, so a delayed ` +
      `retry that becomes due while the queue is full ${consequence}`,
    cure: "set the workers' 'companion' option, so that delayed retries wait in a store outside " +
      "the broker",
  };
}
