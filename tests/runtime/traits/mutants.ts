/**
 * One fault or more for each branch of `runtime/` that reads the traits of a transport: its policy, its
 * capabilities, and the optional fields of its subscriptions and deliveries.
 *
 * @module
 */

import type { TraitMutant } from "../../simulation/with_fault.ts";
import { CHOICE_MUTANTS, FLIPPED_CHOICES } from "./mutants/choices.ts";
import { CLIENT_MUTANTS } from "./mutants/client.ts";
import { DELIVERY_MUTANTS } from "./mutants/delivery.ts";
import { FLOW_MUTANTS } from "./mutants/flow.ts";
import { SETTLE_MUTANTS } from "./mutants/settle.ts";
import { WORKER_MUTANTS } from "./mutants/worker.ts";

/** Faults that the unit tests have to find. `deno task mutants` runs the test file that each of them names. */
export const TRAIT_MUTANTS: readonly TraitMutant[] = [
  ...CHOICE_MUTANTS,
  ...FLIPPED_CHOICES,
  ...WORKER_MUTANTS,
  ...FLOW_MUTANTS,
  ...SETTLE_MUTANTS,
  ...DELIVERY_MUTANTS,
  ...CLIENT_MUTANTS,
];
