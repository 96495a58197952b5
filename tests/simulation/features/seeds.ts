/**
 * The seed ranges of the feature simulation. Each seed determines one run, its _history_. A new
 * kind of history gets a new range, so that existing seeds keep their histories.
 *
 * @module
 */

/** This seed and all higher ones have a fair queue. Lower seeds do not. */
export const FIRST_FAIR_SEED = 1_000_001;

/** From this seed on, histories also have a _fleet_: several workers, and over two tenants. */
export const FIRST_FLEET_SEED = 2_000_001;

/** Yields seeds forever: one with a fleet, one with only a fair queue, then eight with neither. */
export function* mixedSeeds(): Generator<number, never, void> {
  let plainSeed = 1;
  for (let offset = 0;; offset++) {
    yield FIRST_FLEET_SEED + offset;
    yield FIRST_FAIR_SEED + offset;
    for (let n = 0; n < 8; n++) yield plainSeed++;
  }
}
