/**
 * The seed ranges of the feature simulation. Each seed determines one run, its _history_. A new
 * kind of history gets a new range, so that existing seeds keep their histories.
 *
 * @module
 */

/**
 * From this seed on, histories have a fair queue with a backlog. They add deploys, mixed fleets,
 * cancellable messages, a message that crashes its worker, and a companion that hangs, fills up or
 * fails after writing. Lower seeds have no fair queue.
 */
export const FIRST_FAIR_SEED = 1_000_001;

/**
 * From this seed on, histories also have a _fleet_: they start with two or three fair workers and
 * up to 13 tenants. They fail if a worker claims in a busy loop.
 */
export const FIRST_FLEET_SEED = 2_000_001;

/**
 * From this seed on, the workers share a cap (`concurrency.shared`). These histories have no fleet,
 * and only every fifth has a fair queue.
 */
export const FIRST_CAPPED_SEED = 3_000_001;

/**
 * From this seed on, several queues share each worker (`priority`). The workers of every third
 * history also share a cap. These histories have no fair queue.
 */
export const FIRST_PRIORITY_SEED = 4_000_001;

/**
 * From this seed on, every history has `priority`, a shared cap and a shared rate limit together.
 * Every third also has fair queues, and every fourth has long backlogs.
 */
export const FIRST_COMBINED_SEED = 5_000_001;

/** From this seed on, all of a history's rate limits are shared, and not just one. */
export const FIRST_ALL_SHARED_SEED = 6_000_001;

/**
 * Returns true if the rate limits count in a built-in store, which can book. Otherwise the store has
 * only `take` and `pause`. With all limits shared, the two kinds alternate every four seeds.
 */
export function storeCanBook(seed: number): boolean {
  return seed >= FIRST_ALL_SHARED_SEED ? seed % 8 < 4 : seed >= FIRST_COMBINED_SEED;
}

export function hasSharedCap(seed: number): boolean {
  if (seed >= FIRST_COMBINED_SEED) return true;
  return seed >= FIRST_PRIORITY_SEED ? seed % 3 === 0 : seed >= FIRST_CAPPED_SEED;
}

export function hasLongBacklogs(seed: number): boolean {
  return seed >= FIRST_COMBINED_SEED && seed % 4 === 0;
}

export function hasFairQueue(seed: number): boolean {
  if (seed >= FIRST_PRIORITY_SEED) return seed >= FIRST_COMBINED_SEED && seed % 3 === 0;
  return seed >= FIRST_CAPPED_SEED ? seed % 5 === 0 : seed >= FIRST_FAIR_SEED;
}

/**
 * In the second half of each range above, clients leave `retry.baseMs` and `deadLetter` unset, and
 * the broker may be Kafka without retry tiers.
 */
export const DEFAULTS_OFFSET = 500_000;

export function usesDefaults(seed: number): boolean {
  return (seed - 1) % (2 * DEFAULTS_OFFSET) >= DEFAULTS_OFFSET;
}

/**
 * Yields seeds forever: one with a fleet, one with only a fair queue, one with a shared cap, one
 * with `priority`, then six plain ones. In every third such round, the seeds without a fleet use the
 * default options.
 */
export function* mixedSeeds(): Generator<number, never, void> {
  let plainSeed = 1;
  for (let offset = 0;; offset++) {
    const shift = offset % 3 === 2 ? DEFAULTS_OFFSET : 0;
    yield FIRST_FLEET_SEED + offset;
    yield shift + FIRST_FAIR_SEED + offset;
    yield shift + FIRST_CAPPED_SEED + offset;
    yield shift + FIRST_PRIORITY_SEED + offset;
    for (let n = 0; n < 6; n++) yield shift + plainSeed++;
  }
}
