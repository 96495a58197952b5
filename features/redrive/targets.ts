/**
 * Checks the queue that a dead letter names against the broker. A redrive to a wrong name would
 * create a queue which nobody reads. A name can be wrong in two ways:
 *
 * - It is no work queue, but the exchange to which the message was published, or a temporary queue
 *   in which it expired. Such a dead letter stays.
 * - It is spelt as other SDKs record a topic: with Kafka's prefix, or without Pulsar's namespace.
 *   Such a dead letter goes to the _owner_, the queue after which its dead-letter queue is named.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";

/** Resolves to the queue for a dead letter that names `target`, or to null if it must stay. */
export type TargetCheck = (target: string, hasOnlyExpiredThere: boolean) => Promise<string | null>;

/** Makes the check for one dead-letter queue. It asks the broker once for each name, and without an answer changes nothing. */
export function targetCheckOf({ forTools }: Transport, from: string): TargetCheck {
  const owner = /^(.+)[.-](?:dlq|dead)$/s.exec(from)?.[1];
  const answers = new Map<string, Promise<boolean | undefined>>();
  const ask = async (queue: string): Promise<boolean> => (await forTools!.useOf!(queue)).exists;
  const exists = (queue: string): Promise<boolean | undefined> => {
    // A user may lack the permission to ask.
    if (!answers.has(queue)) answers.set(queue, ask(queue).catch(() => undefined));
    return answers.get(queue)!;
  };
  const onlyOwnerExists = async (target: string): Promise<boolean> =>
    owner !== undefined && target !== owner &&
    await exists(target) === false && await exists(owner) === true;

  return async (target, hasOnlyExpiredThere) => {
    if (forTools?.useOf === undefined) return target;
    // Where groups read a topic, there is no exchange, so only the spelling can be wrong.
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
