/**
 * Finds the arguments and policies with which RabbitMQ deletes a queue or its messages, or cuts a
 * delay short.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";
import type { QueueDescription } from "../connecting/management.ts";
import { delayOfQueue } from "../publishing/delays.ts";

/** The counts of deliveries that matter on a quorum queue. */
export interface DeliveryCounts {
  /** The count at which a worker ends a message. */
  readonly last: number;
  /** The limit of a queue that names none. */
  readonly defaultLimit: number;
}

/**
 * Returns the faults of one queue.
 *
 * @param role A delay queue ends its messages on purpose, and no worker counts the deliveries of dead letters.
 */
export function policyFaults(
  queue: QueueDescription,
  role: "work" | "deadLetters" | "delay",
  counts: DeliveryCounts,
): Fault[] {
  const { name, type, arguments: given = {}, effective_policy_definition: policy } = queue;
  const valuesOf = (key: string): unknown[] =>
    [given[`x-${key}`], policy?.[key]].filter((value) => value !== undefined);
  /** Of an argument and a policy the lower number holds. */
  const limitOf = (key: string): number =>
    Math.min(...valuesOf(key).map((value) => Number(value) < 0 ? Infinity : Number(value)));
  const [exchange] = valuesOf("dead-letter-exchange");
  const ends = exchange === undefined || role === "delay" ? "deletes" : "dead-letters";
  const faults: Fault[] = [];
  const add = (level: Fault["level"], message: string, cure: string): void =>
    void faults.push({ level, message, cure });
  const remove = (key: string): string => `remove '${key}' from its policy and its arguments`;

  if (queue.durable === false) {
    add("error", `'${name}' is not durable, so a restart deletes it`, "declare it as durable");
  }
  if (queue.auto_delete || queue.exclusive) {
    const when = queue.exclusive ? "the connection that declared it" : "its last consumer";
    const message = `the broker deletes '${name}' with its messages when ${when} ends`;
    add("error", message, "declare it without auto-delete, and not as exclusive");
  }
  if (limitOf("expires") < Infinity) {
    const message = `the broker deletes '${name}' with its messages after ${
      limitOf("expires")
    } ms without a consumer`;
    add("error", message, remove("expires"));
  }
  if (role !== "delay" && limitOf("message-ttl") < Infinity) {
    const message = `the broker ${ends} messages of '${name}' that wait for ${
      limitOf("message-ttl")
    } ms`;
    add("warning", message, remove("message-ttl"));
  }
  if (role === "delay" && limitOf("message-ttl") < delayOfQueue(name)) {
    add(
      "warning",
      `a message-ttl of ${limitOf("message-ttl")} ms cuts short the delay of ` +
        `${delayOfQueue(name)} ms in '${name}', so its messages run early`,
      "exclude delay queues from the policy that sets 'message-ttl'; their own 'x-message-ttl' " +
        "must equal the delay in their name",
    );
  }
  // The argument and the policy may differ, and the types of queues do not agree on the winner.
  const overflows = valuesOf("overflow").map(String);
  const refuses = type !== "stream" && overflows.length > 0 &&
    overflows.every((mode) =>
      mode === "reject-publish" || (type === "classic" && mode === "reject-publish-dlx")
    );
  for (const key of refuses ? [] : ["max-length", "max-length-bytes"]) {
    if (limitOf(key) === Infinity) continue;
    const message = `the broker ${ends} the oldest messages of '${name}' beyond its ${key} of ${
      limitOf(key)
    }`;
    add("warning", message, `set 'overflow' to 'reject-publish', or ${remove(key)}`);
  }
  if (type === "stream" && valuesOf("max-age").length > 0) {
    const message = `the broker deletes messages of '${name}' at its max-age of ${
      valuesOf("max-age")[0]
    }`;
    add("warning", message, remove("max-age"));
  }
  if (type === "quorum" && role === "work") {
    const named = valuesOf("delivery-limit").length > 0;
    const limit = named ? limitOf("delivery-limit") : counts.defaultLimit;
    if (limit <= counts.last) {
      add(
        exchange === undefined ? "error" : "warning",
        `the broker ${ends} a message of '${name}' at its delivery-limit of ${limit}, and a ` +
          `worker gives up on one only after ${counts.last} deliveries`,
        "raise it to 20, or give the same number as 'x-delivery-limit' in 'arguments'",
      );
    }
  }
  if (policy !== undefined && policy !== null) return faults;
  return [
    ...faults,
    notChecked(
      `the policy of '${name}', which the management API does not report`,
      "ask again in a few seconds; the broker must collect statistics",
    ),
  ];
}
