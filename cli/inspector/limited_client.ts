/**
 * Applies the inspector's `queues` option to a dead-letter queue that all queues share, and to
 * the parent jobs that a drop of timers takes along.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";

/**
 * Returns a view of the client through which operations see only the dead letters of `queues`.
 * The client itself is unchanged, because the application and other inspectors may use it too.
 */
export function limitClient(bq: BabelQueue, queues: readonly string[] | undefined): BabelQueue {
  return sharesDeadLetterQueue(bq) ? withAllowedQueues(bq, queues) : bq;
}

/**
 * Like `limitClient`, but returns a limited view even if each queue has its own dead-letter queue.
 * A drop of timers needs that, because a parent job may be in another queue.
 */
export function withAllowedQueues(
  bq: BabelQueue,
  queues: readonly string[] | undefined,
): BabelQueue {
  if (queues === undefined) return bq;
  // `features/operations/filter/access.ts` enforces `allowedQueues`.
  const internals = { ...bq.internals, allowedQueues: queues };
  return new Proxy(bq, {
    get(client, name): unknown {
      if (name === "internals") return internals;
      const member = Reflect.get(client, name);
      // Methods need the real client for its private fields.
      return typeof member === "function" ? member.bind(client) : member;
    },
  });
}

/** Returns true if `queues` can hide some of the messages in a dead-letter queue. */
export function mayHideDeadLetters(
  bq: BabelQueue,
  queues: readonly string[] | undefined,
  deadLetterQueue: string,
): boolean {
  return queues !== undefined && sharesDeadLetterQueue(bq) && !queues.includes(deadLetterQueue);
}

function sharesDeadLetterQueue({ internals }: BabelQueue): boolean {
  // If two arbitrary queue names have the same dead-letter queue, it is taken to be shared by all.
  return internals.deadLetterQueueOf("a") === internals.deadLetterQueueOf("b");
}
