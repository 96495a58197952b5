/**
 * Sets up simulations with a _fleet_: several workers on one fair queue. Adds slow and hanging
 * tenants to the usual "big" and "small" ones, and can cap each tenant's concurrency.
 *
 * @module
 */

import type { World } from "./world.ts";

/**
 * The times until which handlers hang. Rule 4 (`rules/progress.ts`) limits how long a message may
 * wait, and each hang exceeds that limit even when measured from the start of the last fault.
 */
const HANG_END_TIMES_MS = [30_000, 60_000];

/** The small tenant also publishes at these times, once the workers have seen the other tenants. */
const LATE_ARRIVALS_MS = [5_000, 15_000];

/** Starts with several workers, and adds late messages of the small tenant. */
export function addFleet(world: World): void {
  world.settings.fleetSize = world.chance.pick([2, 3]);
  for (const atMs of LATE_ARRIVALS_MS) world.addWork("small", atMs, 2);
}

/** Adds tenants with a backlog of slow jobs, or of mixed slow and quick jobs. */
export function addUnequalTenants(world: World): void {
  const { chance, settings } = world;
  for (let tenantNumber = chance.pick([1, 1, 3]); tenantNumber > 0; tenantNumber--) {
    const durationsMs = chance.pick([[1_500], [5_000], [20, 20, 15_000]]);
    const atMs = chance.pick([0, world.drawTimeMs()]);
    for (let n = 10 + 3 * settings.concurrency; n > 0; n--) {
      world.addWork(`slow ${tenantNumber}`, atMs, chance.pick(durationsMs));
    }
  }
}

/** Adds tenants whose handlers hang for a while. Some of their messages may also fail once. */
export function addHangingTenants(world: World): void {
  const { chance } = world;
  const hangsUntilMs = chance.pick(HANG_END_TIMES_MS);
  const messagesPerTenant = chance.pick([15, 30]);
  const failingShare = chance.pick([0, 0, 0.5]);
  for (let tenantNumber = chance.pick([1, 4, 8, 8]); tenantNumber > 0; tenantNumber--) {
    const atMs = chance.pick([0, world.drawTimeMs()]);
    for (let n = 0; n < messagesPerTenant; n++) {
      const work = world.addWork(`hanging ${tenantNumber}`, atMs, 2);
      work.hangsUntilMs = hangsUntilMs;
      work.failures = chance.hits(failingShare) ? 1 : 0;
    }
  }
}

/** Sets `perKey`, leaving one slot for the small tenant when all others are at their cap. */
export function capTenants({ chance, settings, tenants }: World): void {
  const perKey = chance.pick([2, 2, 3]);
  settings.concurrency = perKey * (tenants.size - 1) + 1;
  settings.perKey = { perKey, lookAhead: chance.pick([2, 10, 10, 20, 100]) };
}
