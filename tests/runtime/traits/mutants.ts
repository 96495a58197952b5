/**
 * Lists the _mutants_, or deliberate faults, for the branches in `runtime/` that read a transport's
 * _traits_: its policy, its capabilities, and the optional fields of its subscriptions and
 * deliveries. Each such branch has at least one mutant.
 *
 * @module
 */

import type { TraitMutant } from "../../simulation/with_fault.ts";
import { FLIPPED_CHOICES } from "./mutants/choices.ts";
import { CLIENT_MUTANTS } from "./mutants/client.ts";
import { DEFAULTS_MUTANTS } from "./mutants/defaults.ts";
import { DELIVERY_MUTANTS } from "./mutants/delivery.ts";
import { FLOW_MUTANTS } from "./mutants/flow.ts";
import { SETTLE_MUTANTS } from "./mutants/settle.ts";
import { WORKER_MUTANTS } from "./mutants/worker.ts";

/** `deno task mutants` applies each mutant, and expects the test file in its `killedBy` to fail. */
export const TRAIT_MUTANTS: readonly TraitMutant[] = [
  ...FLIPPED_CHOICES,
  ...WORKER_MUTANTS,
  ...FLOW_MUTANTS,
  ...SETTLE_MUTANTS,
  ...DELIVERY_MUTANTS,
  ...DEFAULTS_MUTANTS,
  ...CLIENT_MUTANTS,
];
