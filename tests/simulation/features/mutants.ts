/**
 * Lists the _mutants_ (deliberate bugs) that only the feature simulation detects.
 *
 * @module
 */

import type { SimulationMutant } from "../with_fault.ts";

/** Faults of fair queues, which need a fleet with many tenants. */
export const FEATURE_MUTANTS: readonly SimulationMutant[] = [
  {
    name: "lets capped keys overfill the look-ahead together, as 0.8.0 did",
    file: "features/companion/fair/key_room.ts",
    symbol: "KeyRoom.add",
    text: `this.#totalBuffered++`,
    instead: `this.#totalBuffered = 0`,
    seed: 2_000_029,
  },
];
