/**
 * Decides which workers count for a queue's status on a broker with consumer groups, such as Kafka
 * or Pulsar. The broker counts the messages of the client's group, but the companion has the
 * reports of every group, so another group's workers could hide that this group has none.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { QueueStats } from "../reading/stats.ts";
import type { FoundWorker } from "../reading/workers.ts";

/**
 * Returns a predicate that accepts the workers of the client's consumer group. It accepts all
 * workers if the client names no group, or if its group has neither messages nor workers, because
 * such a client is a tool that watches other groups.
 *
 * @param workers The queue's workers in all groups, including those that have stopped reporting.
 */
export function ownGroupFilter(
  { transport }: BabelQueue,
  { queue, ready, inFlight }: QueueStats,
  workers: readonly FoundWorker[],
): (worker: FoundWorker) => boolean {
  const isNamed = transport.forTools?.groups?.isAssumed === false;
  const ownGroup = isNamed ? transport.forCompanion?.copyFor?.(queue) : undefined;
  if (ownGroup === undefined) return () => true;
  const isInUse = ready + inFlight > 0 || workers.some(({ group }) => group === ownGroup);
  // A worker whose transport reports no group may belong to this one.
  return ({ group = ownGroup }) => !isInUse || group === ownGroup;
}
