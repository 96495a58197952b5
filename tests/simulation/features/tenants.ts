/**
 * The further tenants of a fleet of fair workers: slow ones, those whose calls hang, and their cap.
 *
 * @module
 */

import type { World } from "./world.ts";

/** Calls hang for longer than rule 4 lets a message wait, also after the last fault has begun. In milliseconds. */
const HANGS_MS = [30_000, 60_000];

/** The small tenant also comes at these times, when the workers have met the others. In milliseconds. */
const LATE_ARRIVALS_MS = [5_000, 15_000];

/** Several workers share the queue from the start. */
export function addFleet(world: World): void {
  world.settings.fleetSize = world.chance.pick([2, 3]);
  for (const atMs of LATE_ARRIVALS_MS) world.addWork("small", atMs, 2);
}

/** Some tenants have a backlog of slow jobs, or of slow and quick ones. */
export function addUnequalTenants(world: World): void {
  const { chance, settings } = world;
  for (let tenant = chance.pick([1, 1, 3]); tenant > 0; tenant--) {
    const durationsMs = chance.pick([[1_500], [5_000], [20, 20, 15_000]]);
    const atMs = chance.pick([0, world.moment()]);
    for (let n = 10 + 3 * settings.concurrency; n > 0; n--) {
      world.addWork(`slow ${tenant}`, atMs, chance.pick(durationsMs));
    }
  }
}

/** The partner of some tenants gives no answer for a while. Some of their messages also fail once. */
export function addHangingTenants(world: World): void {
  const { chance } = world;
  const hangsUntilMs = chance.pick(HANGS_MS);
  const count = chance.pick([15, 30]);
  const failingShare = chance.pick([0, 0, 0.5]);
  for (let tenant = chance.pick([1, 4, 8, 8]); tenant > 0; tenant--) {
    const atMs = chance.pick([0, world.moment()]);
    for (let n = 0; n < count; n++) {
      const work = world.addWork(`hanging ${tenant}`, atMs, 2);
      work.hangsUntilMs = hangsUntilMs;
      work.failures = chance.hits(failingShare) ? 1 : 0;
    }
  }
}

/** A worker has a slot left for the small tenant when all others are at their cap. */
export function capTenants({ chance, settings, tenants }: World): void {
  const perKey = chance.pick([2, 2, 3]);
  settings.concurrency = perKey * (tenants.size - 1) + 1;
  settings.perKey = { perKey, lookAhead: chance.pick([2, 10, 10, 20, 100]) };
}
