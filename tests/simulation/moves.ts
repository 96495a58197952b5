/**
 * Checks each move of a delivery against the table at the top of `active_delivery.ts`.
 *
 * @module
 */

import {
  ActiveDelivery,
  type ActiveDeliveryState,
} from "../../runtime/delivery/active_delivery.ts";

/** The moves of the table, without those to `deciding` before an outcome, and to `gone`. */
export const MOVES: Readonly<Record<ActiveDeliveryState, readonly ActiveDeliveryState[]>> = {
  arrived: ["ready"],
  ready: ["running", "queued", "rateLimited"],
  queued: ["ready"],
  rateLimited: ["ready"],
  running: ["finishing", "awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  finishing: ["awaitingWrite", "awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  awaitingWrite: ["awaitingDependency", "awaitingStore", "awaitingClaim", "ready"],
  awaitingDependency: ["ready"],
  awaitingStore: ["ready"],
  awaitingClaim: ["ready"],
  awaitingGate: ["ready"],
  deciding: ["settling", "delayedLocally", "awaitingRoom", "awaitingGate", "running"],
  delayedLocally: ["settling"],
  awaitingRoom: ["settling", "ready"],
  settling: ["settling", "deciding"],
  gone: [],
};

const STATES = Object.keys(MOVES);

function isAllowed(from: ActiveDeliveryState, to: ActiveDeliveryState): boolean {
  if (to === "gone") return from !== "gone";
  return MOVES[from].includes(to) ||
    (to === "deciding" && STATES.indexOf(from) < STATES.indexOf(to));
}

/** Reports every other move while `work` runs. */
export async function checkingMoves<T>(
  broken: (move: string) => void,
  work: () => Promise<T>,
): Promise<T> {
  const { moveTo } = ActiveDelivery.prototype;
  ActiveDelivery.prototype.moveTo = function (this: ActiveDelivery, state) {
    if (!isAllowed(this.state, state)) broken(`${this.state} to ${state}`);
    moveTo.call(this, state);
  };
  try {
    return await work();
  } finally {
    ActiveDelivery.prototype.moveTo = moveTo;
  }
}
