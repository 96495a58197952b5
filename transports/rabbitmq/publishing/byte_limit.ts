/**
 * Recognises a queue that rejects publishes at a `max-length-bytes`. AMQP does not count bytes, so a worker cannot keep
 * its retries out of the delay queues while such a queue is full.
 *
 * @module
 */

import type { Fault } from "@bq/core/transport";
import type { QueueDescription } from "../connecting/management.ts";
import type { ResolvedOptions } from "../options.ts";

/**
 * Returns the fault of a queue with such a limit, if its retries wait in delay queues.
 *
 * @param described The answer of the management API. Without one, the option `arguments` describes the queue.
 */
export function byteLimitFault(
  queue: string,
  { declare, delayExchange }: ResolvedOptions,
  described?: QueueDescription,
): Fault | undefined {
  if (declare === false || delayExchange !== undefined) return undefined;
  const own = typeof declare === "object" ? declare.arguments : {};
  const given = described?.arguments ?? own;
  const policy = described?.effective_policy_definition;
  const overflows = [given["x-overflow"], policy?.["overflow"]];
  if (!overflows.some((mode) => String(mode).startsWith("reject-publish"))) return undefined;
  const limits = [given["x-max-length-bytes"], policy?.["max-length-bytes"]];
  const limit = Math.min(...limits.filter((n) => typeof n === "number").filter((n) => n >= 0));
  if (limit === Infinity) return undefined;
  const fate = own["x-queue-type"] === "classic"
    ? "is lost"
    : "is three to six minutes late or more, and no count shows it";
  return {
    level: "warning",
    message: `'${queue}' rejects publishes at its max-length-bytes of ${limit}, so a delayed ` +
      `retry that is due while it is full ${fate}`,
    cure: "give the workers a companion, which then keeps these retries",
  };
}
