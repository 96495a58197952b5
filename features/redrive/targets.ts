/**
 * Checks with the broker that a dead letter's target queue is real. A redrive to a wrong name would
 * create a queue that nobody reads. A name can be wrong in two ways:
 *
 * - It is not a work queue, but the exchange that the message was published to, or a temporary
 *   queue in which the message expired. Such a dead letter is skipped.
 * - Another SDK recorded the topic with Kafka's prefix, or without Pulsar's namespace. Such a dead
 *   letter goes to the _owner_: the queue that the dead-letter queue is named after.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";

/** Resolves to the queue for a dead letter that names `target`, or to null to skip it. */
export type TargetCheck = (target: string, hasOnlyExpiredThere: boolean) => Promise<string | null>;

/**
 * Creates the check for the dead-letter queue `from`. It queries the broker once per name. If the
 * broker cannot answer, the target is accepted unchanged.
 */
export function targetCheckOf({ forTools }: Transport, from: string): TargetCheck {
  const owner = /^(.+)[.-](?:dlq|dead)$/s.exec(from)?.[1];
  const cache = new Map<string, Promise<boolean | undefined>>();
  const queryExists = async (queue: string): Promise<boolean> =>
    (await forTools!.useOf!(queue)).exists;
  const exists = (queue: string): Promise<boolean | undefined> => {
    // The user may not have permission for this query. `undefined` then means unknown.
    if (!cache.has(queue)) cache.set(queue, queryExists(queue).catch(() => undefined));
    return cache.get(queue)!;
  };
  const onlyOwnerExists = async (target: string): Promise<boolean> =>
    owner !== undefined && target !== owner &&
    await exists(target) === false && await exists(owner) === true;

  return async (target, hasOnlyExpiredThere) => {
    if (forTools?.useOf === undefined) return target;
    // Brokers with consumer groups have no exchanges, so only the spelling can be wrong.
    if (forTools.groups !== undefined) {
      const mayMeanOwner = owner !== undefined && target.endsWith(withoutNamespace(owner));
      return mayMeanOwner && await onlyOwnerExists(target) ? owner : target;
    }
    const isStray = hasOnlyExpiredThere
      ? await exists(target) === false
      : await onlyOwnerExists(target);
    return isStray ? null : target;
  };
}

function withoutNamespace(topic: string): string {
  return topic.slice(topic.lastIndexOf("/") + 1);
}
