/**
 * Finds the two kinds of _plain_ names (without `::`) for which Artemis confirms a publish that
 * nobody receives:
 *
 * - It discards a message to a _short name_ (see `short_names.ts`).
 * - It puts a message to a _topic_ in a new queue, which no subscriber reads.
 *
 * `first_publishes.ts` and `topics.ts` decide when a name is checked.
 *
 * @module
 */

import type { Management } from "./management.ts";
import { type QueueSettings, queuesWhere } from "./settings.ts";
import { resolveShortName, shortNameProblem } from "./short_names.ts";

export function addressOf(name: string): string {
  return name.split("::")[0]!;
}

/** Lists the queues on the address of `name`, with one query. */
export function queuesOn(management: Management, name: string): Promise<QueueSettings[]> {
  return queuesWhere(management, name, "address", addressOf(name));
}

export function isAnycast({ routingType }: QueueSettings): boolean {
  return routingType === "ANYCAST";
}

/** Returns true for a queue that is deleted when its consumer leaves. */
export function isTemporary({ temporary }: QueueSettings): boolean {
  return String(temporary) === "true";
}

/** An address is a topic if it has queues, and all of them are subscriptions (multicast). */
export function isTopic(queues: readonly QueueSettings[]): boolean {
  return queues.length > 0 && !queues.some(isAnycast);
}

/**
 * Returns why messages must not be sent to a plain name. Only a name without queues costs a query.
 *
 * @param queues The result of `queuesOn`.
 * @param source The queue from which a tool moves the messages, if any.
 */
export async function findNameProblem(
  management: Management,
  name: string,
  queues: readonly QueueSettings[],
  source?: string,
): Promise<string | undefined> {
  const durable = queues.filter((queue) => !isAnycast(queue) && !isTemporary(queue));
  // Dead letters from older releases name only the address, so redriving one may have added an
  // anycast queue to a topic. Such a topic is still recognized if `source` is named after one of
  // its subscriptions, as `billing.dlq` is after `billing`.
  const ofSource = durable.find((queue) => source?.startsWith(`${queue["name"]}.`));
  if (ofSource || isTopic(queues)) return topicProblem(name, ofSource ?? durable[0] ?? queues[0]);
  if (queues.length > 0) return undefined;
  const target = await resolveShortName(management, name);
  if (target === undefined || target.divertedTo.length > 0) return undefined;
  return `${shortNameProblem(name, target)}; use the queue's full name, '${target.fullName}'`;
}

/** Explains why messages must not be sent to a multicast address. */
export function topicProblem(name: string, subscription?: QueueSettings): string {
  return "it is a multicast address, but this client sends to it as anycast, so no subscriber " +
    "would receive the message; send to one of its queues instead, as in " +
    `'${name}::${subscription?.["name"] ?? "<queue>"}'`;
}
