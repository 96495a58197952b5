/**
 * Chooses the faults of a settle and of a lease extension.
 *
 * @module
 */

import { type Fault, LATE_MS } from "./line.ts";
import type { SimulatedBroker } from "./simulated_broker.ts";

/** Chooses the fault of a settle, apart from that of its write. */
export function faultOfSettle({ faults, chance }: SimulatedBroker): Fault {
  const error = new Error("the settle failed");
  const deaf = chance.hits(0.3);
  if (faults.strikes("settle fails before")) return { deaf, before: error };
  if (faults.strikes("settle fails after")) return { deaf, after: error };
  if (faults.strikes("settle hangs before")) return { deaf, hangs: "before" };
  if (faults.strikes("settle hangs after")) return { deaf, hangs: "after" };
  return faults.strikes("settle late") ? { deaf, lateMs: chance.pick(LATE_MS) } : { deaf };
}

/** Chooses the fault of a lease extension. */
export function faultOfExtend({ faults, chance }: SimulatedBroker): Fault {
  return {
    deaf: chance.hits(0.3),
    ...(faults.strikes("extend rejects") ? { before: new Error("the extension failed") } : {}),
    ...(faults.strikes("extend hangs") ? { hangs: chance.pick(["before", "after"] as const) } : {}),
    ...(faults.strikes("extend late") ? { lateMs: chance.pick(LATE_MS) } : {}),
  };
}
