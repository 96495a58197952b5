/**
 * Decides which messages an operation may see. An inspector that is limited to some queues must
 * not reach the dead letters of other queues, even if all queues share one dead-letter queue.
 *
 * The limit comes with the client (`internals.allowedQueues`), so a caller cannot forget to pass
 * it. It is not a filter term, because any term makes a redrive include poison messages.
 *
 * @module
 */

import type { ClientInternals } from "../../../runtime/api/internals.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { requireClient } from "../model/client_of.ts";
import type { ParsedMessage } from "../model/message.ts";
import type { Where } from "./fields.ts";
import { compileFilter, type Selection } from "./match.ts";

interface LimitedInternals extends ClientInternals {
  /** Set by `cli/inspector/limited_client.ts`. That is another package, so keep the name stable. */
  readonly allowedQueues?: readonly string[];
}

/**
 * Returns true if the message is on an allowed queue, or came from one. A message that records no
 * queue is accessible too, because no limited inspector could otherwise remove it.
 */
export function isAccessible(bq: BabelQueue, message: ParsedMessage): boolean {
  const { allowedQueues }: LimitedInternals = bq.internals;
  if (allowedQueues === undefined || allowedQueues.includes(message.queue)) return true;
  const { homeQueue, workQueue } = message;
  return homeQueue === "" || allowedQueues.includes(homeQueue) || allowedQueues.includes(workQueue);
}

export function isQueueAllowed(bq: BabelQueue, queue: string | undefined): boolean {
  const { allowedQueues }: LimitedInternals = bq.internals;
  return allowedQueues?.some((name) => name === queue) ?? true;
}

/** Compiles a filter that matches only accessible messages. */
export function compileSelection(bq: BabelQueue, where: Where | undefined): Selection {
  const { allowedQueues, clock }: LimitedInternals = requireClient(bq).internals;
  const filter = compileFilter(where, clock.now());
  if (allowedQueues === undefined) return filter;
  return {
    ...filter,
    isRestricted: true,
    // Check access first, because a filter's warnings and errors can quote the message.
    matches: (message) => isAccessible(bq, message) && filter.matches(message),
  };
}
