/**
 * Finds dead letters that name the topic or exchange to which they were published, and not the queue on which they
 * failed. A redrive would create a queue of that name, which nobody reads.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";

/** Resolves to true for a queue that a message names, and to which it must not go. */
export type StrayTest = (target: string) => Promise<boolean>;

/**
 * Makes the test for one dead-letter queue. It is true when the named queue is missing, while the queue to which the
 * dead letters belong exists. It asks the broker once for each name, and never about that queue's own messages.
 */
export function strayTestOf({ forTools }: Transport, from: string): StrayTest {
  const owner = /^(.+)[.-](?:dlq|dead)$/s.exec(from)?.[1];
  const answers = new Map<string, Promise<boolean>>();
  const isStray = async (target: string): Promise<boolean> =>
    !(await forTools!.useOf!(target)).exists && (await forTools!.useOf!(owner!)).exists;
  return (target) => {
    // Where groups read a topic, the message names the right one.
    const isKnown = owner === undefined || target === owner || forTools?.groups !== undefined;
    if (isKnown || forTools?.useOf === undefined) return Promise.resolve(false);
    // A user may lack the permission to ask.
    if (!answers.has(target)) answers.set(target, isStray(target).catch(() => false));
    return answers.get(target)!;
  };
}
