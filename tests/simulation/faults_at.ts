/**
 * Chooses at random how a simulated settle or lease extension fails on the network. The call fails
 * or hangs either `before` or `after` it takes effect at the broker, or its reply is `lateMs` late.
 * A `deaf` call stays pending even if the connection breaks.
 *
 * @module
 */

import { type CallFault, LATE_MS } from "./line.ts";
import type { Simulation } from "./simulated_broker.ts";

/** Chooses a settle's fault. `settling.ts` adds the faults of writing a copy or a dead letter. */
export function faultOfSettle({ faults, chance }: Simulation): CallFault {
  const error = new Error("the settle failed");
  const deaf = chance.hits(0.3);
  if (faults.strikes("settle fails before")) return { deaf, before: error };
  if (faults.strikes("settle fails after")) return { deaf, after: error };
  if (faults.strikes("settle hangs before")) return { deaf, hangs: "before" };
  if (faults.strikes("settle hangs after")) return { deaf, hangs: "after" };
  return faults.strikes("settle late") ? { deaf, lateMs: chance.pick(LATE_MS) } : { deaf };
}

/** Chooses a lease extension's faults. Several can occur together. */
export function faultOfExtend({ faults, chance }: Simulation): CallFault {
  return {
    deaf: chance.hits(0.3),
    ...(faults.strikes("extend rejects") ? { before: new Error("the extension failed") } : {}),
    ...(faults.strikes("extend hangs") ? { hangs: chance.pick(["before", "after"] as const) } : {}),
    ...(faults.strikes("extend late") ? { lateMs: chance.pick(LATE_MS) } : {}),
  };
}
