/**
 * The scenario that the feature simulation adds for the option `priority`: two or three queues share
 * each worker, in a strict or weighted order.
 *
 * @module
 */

import { QUEUE, type World } from "./world.ts";

/** The names end in `QUEUE`, which is how `Stores.hasTimers` finds their timers. */
const OTHER_QUEUES = ["second-work", "third-work"];

/** Draws the order, and spreads the messages over its queues. */
export function addPriority(world: World): void {
  const { chance, settings, works } = world;
  const queues = OTHER_QUEUES.slice(0, chance.pick([1, 1, 2]));
  queues.splice(chance.between(0, queues.length), 0, QUEUE);
  settings.priority = chance.hits(0.6)
    ? queues
    : Object.fromEntries(queues.map((queue) => [queue, chance.pick([1, 3, 9])]));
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
