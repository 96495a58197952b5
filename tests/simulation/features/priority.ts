/**
 * The scenario that the feature simulation adds for the option `priority`: two or three queues share
 * each worker, in a strict or weighted order.
 *
 * @module
 */

import { QUEUE, type World } from "./world.ts";

/** The names end in `QUEUE`, which is how `Stores.hasTimers` finds their timers. */
const OTHER_QUEUES = ["second-work", "third-work"];

/** How long each of the long backlogs lasts, at least. It exceeds a stretch of `rules/usage.ts`. */
const BACKLOG_MS = 40_000;

/** The tenants with long backlogs, in the order in which they publish. */
export const LONG_BACKLOG_TENANTS = ["slow 2", "slow 3"] as const;

/** Draws the order, and spreads the messages over its queues. */
export function addPriority(world: World): void {
  const { chance, settings, works } = world;
  const queues = OTHER_QUEUES.slice(0, chance.pick([1, 1, 2]));
  queues.splice(chance.between(0, queues.length), 0, QUEUE);
  settings.priority = chance.hits(0.6)
    ? queues
    : Object.fromEntries(queues.map((queue) => [queue, chance.pick([1, 3, 9])]));
  if (!Array.isArray(settings.priority)) world.log.seen.add("weights");
  // The checks that retry and restart jobs know only `QUEUE`. Its rank varies.
  for (const work of works) if (!work.isJob) work.queue = chance.pick(queues);
}

/** Gives the first queue enough slow messages to keep the others waiting for several seconds. */
export function addStarvation(world: World): void {
  const { chance, settings: { priority, concurrency } } = world;
  const [queue] = Array.isArray(priority) ? priority : Object.keys(priority!);
  const atMs = chance.pick([0, world.drawTimeMs()]);
  const durationMs = chance.pick([500, 3_000]);
  for (let n = 0; n < 6 * concurrency; n++) world.addWork("big", atMs, durationMs).queue = queue;
}

/**
 * Gives two tenants a backlog that keeps a cap or a quota full. One is in the first queue. The other
 * is in the last queue or, if the queues are fair, sometimes behind the first in the same queue.
 */
export function addLongBacklogs(world: World): void {
  const { chance, isFair, settings: { priority, shared, limits } } = world;
  const queues = Array.isArray(priority) ? priority : Object.keys(priority!);
  const secondQueue = isFair && chance.hits(0.7) ? queues[0]! : queues.at(-1)!;
  for (const [index, tenant] of LONG_BACKLOG_TENANTS.entries()) {
    const queue = index === 0 ? queues[0]! : secondQueue;
    const durationMs = chance.pick([200, 500, 1_500]);
    const startsPerMs = Math.min(
      ...Object.values(shared!).map((cap) => cap / durationMs),
      ...limits.map(({ max, perMs }) => max / Math.min(perMs, BACKLOG_MS)),
    );
    for (let n = 0; n < startsPerMs * BACKLOG_MS; n++) {
      world.addWork(tenant, 0, durationMs).queue = queue;
    }
  }
}
