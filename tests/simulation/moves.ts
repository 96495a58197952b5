/**
 * Checks every state transition (_move_) of a delivery in the real worker against the table at the
 * top of `runtime/delivery/active_delivery.ts`.
 *
 * @module
 */

import {
  ActiveDelivery,
  type ActiveDeliveryState,
} from "../../runtime/delivery/active_delivery.ts";

/** Each state's next states. `isAllowed` adds `gone` and, by the order of the rows, `deciding`. */
export const MOVES: Readonly<Record<ActiveDeliveryState, readonly ActiveDeliveryState[]>> = {
  arrived: ["ready"],
  ready: ["running", "queued", "awaitingPermit", "rateLimited"],
  queued: ["ready"],
  awaitingPermit: ["ready"],
  rateLimited: ["ready"],
  running: ["finishing", "awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  finishing: ["awaitingWrite", "awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  awaitingWrite: ["awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  awaitingDependency: ["ready"],
  awaitingStore: ["ready"],
  awaitingClaim: ["ready"],
  awaitingGate: ["ready"],
  deciding: [
    "settling",
    "delayedLocally",
    "awaitingRoom",
    "awaitingRetry",
    "awaitingGate",
    "running",
  ],
  delayedLocally: ["settling"],
  awaitingRoom: ["settling", "ready"],
  awaitingRetry: ["ready", "deciding"],
  settling: ["settling", "deciding"],
  gone: [],
};

const STATES_IN_TABLE_ORDER = Object.keys(MOVES);

function isAllowed(from: ActiveDeliveryState, to: ActiveDeliveryState): boolean {
  if (to === "gone") return from !== "gone";
  // Every state that is listed above `deciding` has no outcome yet, and may move to `deciding`.
  return MOVES[from].includes(to) ||
    (to === "deciding" && STATES_IN_TABLE_ORDER.indexOf(from) < STATES_IN_TABLE_ORDER.indexOf(to));
}

/**
 * Patches `ActiveDelivery.moveTo` while `work` runs, in order to report every illegal move.
 *
 * @param beforeMove Called before each move, legal or not.
 */
export async function checkingMoves<T>(
  onIllegalMove: (move: string) => void,
  work: () => Promise<T>,
  beforeMove?: (active: ActiveDelivery, state: ActiveDeliveryState) => void,
): Promise<T> {
  const { moveTo } = ActiveDelivery.prototype;
  ActiveDelivery.prototype.moveTo = function (this: ActiveDelivery, state) {
    if (!isAllowed(this.state, state)) onIllegalMove(`${this.state} to ${state}`);
    beforeMove?.(this, state);
    moveTo.call(this, state);
  };
  try {
    return await work();
  } finally {
    ActiveDelivery.prototype.moveTo = moveTo;
  }
}
