/**
 * The ranges of seeds of the histories of features. A new kind of history gets a new range, so that old seeds keep
 * their histories.
 *
 * @module
 */

/** The histories from this seed on have a fair queue, and no others do. */
export const FIRST_FAIR_SEED = 1_000_001;

/** From this seed on they also have a fleet of workers, and more than two tenants. */
export const FIRST_FLEET_SEED = 2_000_001;

/** Yields the seeds of all ranges, without end. Of every ten, one has a fleet and one another fair queue. */
export function* mixedSeeds(): Generator<number, never, void> {
  let plain = 1;
  for (let turn = 0;; turn++) {
    yield FIRST_FLEET_SEED + turn;
    yield FIRST_FAIR_SEED + turn;
    for (let n = 0; n < 8; n++) yield plain++;
  }
}
