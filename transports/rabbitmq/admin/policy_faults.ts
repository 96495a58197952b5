/**
 * Finds the queue arguments and policies that make RabbitMQ delete a queue or its messages, end a
 * delay early, or make a worker skip messages. `diagnose` passes in each queue as the management
 * API describes it.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";
import type { QueueDescription } from "../connecting/management.ts";
import { delayOfQueue } from "../publishing/delays.ts";

/** The delivery counts against which a quorum queue's delivery limit is checked. */
export interface DeliveryCounts {
  /** The count at which a worker gives up on a message. */
  readonly giveUpAt: number;
  /** The broker's limit for a queue that sets none; `Infinity` if there is no such limit. */
  readonly defaultLimit: number;
}

/**
 * Returns the risky settings of one queue, each with a remedy (`cure`).
 *
 * @param role Selects the checks. A delay queue expires its messages on purpose, and no worker
 *   counts the deliveries of a dead-letter queue.
 */
export function policyFaults(
  queue: QueueDescription,
  role: "work" | "deadLetters" | "delay",
  counts: DeliveryCounts,
): Fault[] {
  const { name, type, arguments: args = {}, effective_policy_definition: policy } = queue;
  const settingValues = (key: string): unknown[] =>
    [args[`x-${key}`], policy?.[key]].filter((value) => value !== undefined);
  /** If both an argument and a policy set a limit, the lower one applies. Negative means none. */
  const effectiveLimit = (key: string): number =>
    Math.min(...settingValues(key).map((value) => Number(value) < 0 ? Infinity : Number(value)));
  const [deadLetterExchange] = settingValues("dead-letter-exchange");
  const discards = deadLetterExchange === undefined || role === "delay"
    ? "deletes"
    : "dead-letters";
  const faults: Fault[] = [];
  const addFault = (level: Fault["level"], message: string, cure: string): void =>
    void faults.push({ level, message, cure });
  const removalHint = (key: string): string =>
    `remove '${key}' from the queue's policy and arguments`;

  if (queue.durable === false) {
    addFault(
      "error",
      `'${name}' is not durable, so a broker restart deletes it`,
      "declare it as durable",
    );
  }
  if (queue.auto_delete || queue.exclusive) {
    const trigger = queue.exclusive
      ? "the connection that declared it closes"
      : "its last consumer stops";
    const message = `the broker deletes '${name}' and its messages when ${trigger}`;
    addFault("error", message, "declare the queue without the auto-delete and exclusive flags");
  }
  if (effectiveLimit("expires") < Infinity) {
    const message = `the broker deletes '${name}' and its messages after ${
      effectiveLimit("expires")
    } ms without a consumer`;
    addFault("error", message, removalHint("expires"));
  }
  if (role !== "delay" && effectiveLimit("message-ttl") < Infinity) {
    const message = `the broker ${discards} messages that have waited in '${name}' for ${
      effectiveLimit("message-ttl")
    } ms`;
    addFault("warning", message, removalHint("message-ttl"));
  }
  if (role === "delay" && effectiveLimit("message-ttl") < delayOfQueue(name)) {
    addFault(
      "warning",
      `a message-ttl of ${effectiveLimit("message-ttl")} ms cuts short the delay of ` +
        `${delayOfQueue(name)} ms in '${name}', so its messages run early`,
      "exclude delay queues from the policy that sets 'message-ttl'. Each delay queue's own " +
        "'x-message-ttl' must equal the delay in the queue's name",
    );
  }
  // A queue that rejects publishes at its length limit keeps its oldest messages. Queue types
  // disagree on whether the argument or the policy wins, so every value that is set must reject.
  const overflows = settingValues("overflow").map(String);
  const rejectsPublishes = type !== "stream" && overflows.length > 0 &&
    overflows.every((mode) =>
      mode === "reject-publish" || (type === "classic" && mode === "reject-publish-dlx")
    );
  for (const key of rejectsPublishes ? [] : ["max-length", "max-length-bytes"]) {
    if (effectiveLimit(key) === Infinity) continue;
    const message = `the broker ${discards} the oldest messages in '${name}' when the queue ` +
      `exceeds its ${key} of ${effectiveLimit(key)}`;
    addFault("warning", message, `set 'overflow' to 'reject-publish', or ${removalHint(key)}`);
  }
  // This is not an error, because a client may only publish to the stream, which works.
  if (type === "stream" && role === "work") {
    addFault(
      "warning",
      `'${name}' is a stream, so a worker refuses to consume it`,
      "if workers consume it, use a quorum queue or a classic queue instead",
    );
  }
  if (type === "stream" && settingValues("max-age").length > 0) {
    const message = `the broker deletes messages in '${name}' that are older than its max-age of ${
      settingValues("max-age")[0]
    }`;
    addFault("warning", message, removalHint("max-age"));
  }
  if (type === "quorum" && role === "work") {
    const hasOwnLimit = settingValues("delivery-limit").length > 0;
    const limit = hasOwnLimit ? effectiveLimit("delivery-limit") : counts.defaultLimit;
    if (limit <= counts.giveUpAt) {
      addFault(
        deadLetterExchange === undefined ? "error" : "warning",
        `the broker ${discards} a message in '${name}' at the queue's delivery-limit of ` +
          `${limit}, but a worker gives up on a message only after ${counts.giveUpAt} deliveries`,
        "raise the delivery-limit to 20, or tell the workers the queue's limit so that they give " +
          "up sooner: set 'x-delivery-limit' to that limit in the 'arguments' option",
      );
    }
  }
  // The API omits the policy until the broker has collected statistics for the queue.
  if (policy !== undefined && policy !== null) return faults;
  return [
    ...faults,
    notChecked(
      `the policy of '${name}', which the management API does not report`,
      "try again in a few seconds; the broker must collect the queue's statistics first",
    ),
  ];
}
