/**
 * Finds dead letters that name no work queue: the topic or exchange to which they were published, or a temporary queue
 * in which they expired. A redrive would create a queue of that name, which nobody reads.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";

/** Resolves to true for a queue that a message names, and to which it must not go. */
export type StrayTest = (target: string, hasOnlyExpiredThere: boolean) => Promise<boolean>;

/**
 * Makes the test for one dead-letter queue. It is true when the named queue is missing, and either the message has only
 * expired there, or the queue to which the dead letters belong exists. It asks the broker once for each name.
 */
export function strayTestOf({ forTools }: Transport, from: string): StrayTest {
  const owner = /^(.+)[.-](?:dlq|dead)$/s.exec(from)?.[1];
  const answers = new Map<string, Promise<boolean | undefined>>();
  const ask = async (queue: string): Promise<boolean> => (await forTools!.useOf!(queue)).exists;
  const exists = (queue: string): Promise<boolean | undefined> => {
    // A user may lack the permission to ask.
    if (!answers.has(queue)) answers.set(queue, ask(queue).catch(() => undefined));
    return answers.get(queue)!;
  };
  return async (target, hasOnlyExpiredThere) => {
    // Where groups read a topic, the message names the right one.
    if (forTools?.useOf === undefined || forTools.groups !== undefined) return false;
    if (hasOnlyExpiredThere) return await exists(target) === false;
    if (owner === undefined || target === owner) return false;
    return await exists(target) === false && await exists(owner) === true;
  };
}
