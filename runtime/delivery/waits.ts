/**
 * The table of waits: a row for each state in which a delivery waits in its worker.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";

/** Why the worker requeues messages that wait. */
export type RequeueCause = "shutdown" | "paused" | "surplus";

/**
 * What a waiting delivery takes up, and so what bounds such waits.
 *
 * - `window`: the place of a handler's next message, or of the prefetch.
 * - `lookAhead`: one of the places for messages that others may overtake, and beyond those a place in the window.
 * - `slot`: a handler slot.
 * - `aside`, `delay`: nothing that another message needs. Each has a bound in number.
 * - `run`: what its run holds.
 */
export type Room = "window" | "lookAhead" | "slot" | "aside" | "delay" | "run";

/** The answers of one wait. */
export interface Wait {
  /** The part of the worker that keeps the delivery, and ends its wait. */
  readonly keeper: "backlog" | "reruns" | "slots" | "settler";
  readonly takes: Room;
  /** The causes for which it is requeued, each with the cause that its event names. */
  readonly requeue: { readonly [Cause in RequeueCause]?: RequeueCause };
  /** The count of `health()` that shows it, and the reason of a stall behind it. */
  readonly countsAs: "inFlight" | "delayedLocally";
  readonly stall: StallReason | undefined;
}

/** The states in which a delivery waits. */
export type WaitState =
  | "ready"
  | "queued"
  | "rateLimited"
  | "awaitingGate"
  | "awaitingDependency"
  | "awaitingStore"
  | "awaitingClaim"
  | "finishing"
  | "delayedLocally"
  | "awaitingRoom";

const ALWAYS: Wait["requeue"] = { surplus: "surplus", paused: "paused", shutdown: "shutdown" };
const NO_SURPLUS: Wait["requeue"] = { paused: "paused", shutdown: "shutdown" };

/** A state without a row is no wait. */
export const WAITS: Readonly<Record<WaitState, Wait> & Partial<Record<string, Wait>>> = {
  /** For a slot, its batch, the store of a rate limit, or as a suspect for its turn. */
  ready: row("backlog", "window", ALWAYS, "inFlight"),
  /** Behind others of its ordering unit or key. */
  queued: row("backlog", "lookAhead", ALWAYS, "inFlight", "blocked"),
  /** For its turn under a rate limit, or for the end of its key's pause. */
  rateLimited: row("backlog", "lookAhead", ALWAYS, "inFlight", "rateLimit"),
  /** For the end of the queue's pause, after a 429 or a failed probe. */
  awaitingGate: row("backlog", "lookAhead", ALWAYS, "inFlight", "blocked"),
  /** For a dependency that the next message would need too. */
  awaitingDependency: row("reruns", "slot", NO_SURPLUS, "inFlight", "dependency"),
  /** For a store that only some handlers need, such as that of jobs. */
  awaitingStore: row("reruns", "aside", NO_SURPLUS, "inFlight", "dependency"),
  /** For the idempotency claim or the tick lease of another delivery. That is no fault, so a stop warns of none. */
  awaitingClaim: row("reruns", "aside", { ...NO_SURPLUS, shutdown: "surplus" }, "delayedLocally"),
  /** For a last write, such as its mark or its result. A stop waits for it as for a handler. */
  finishing: row("slots", "run", {}, "inFlight"),
  /** For the delay of a retry that the broker cannot keep, or the next try of a failed write. A stop cuts it short. */
  delayedLocally: row("settler", "delay", {}, "delayedLocally"),
  /** For its next attempt, because the queue had no room for its copy. A stop tries the copy once more. */
  awaitingRoom: row("settler", "delay", {}, "delayedLocally"),
};

function row(
  keeper: Wait["keeper"],
  takes: Room,
  requeue: Wait["requeue"],
  countsAs: Wait["countsAs"],
  stall?: StallReason,
): Wait {
  return { keeper, takes, requeue, countsAs, stall };
}

/** For each room of one worker: the deliveries in it, and the bytes of their bodies. Each move keeps it current. */
export type Tally = Readonly<Record<Room, { count: number; bytes: number }>>;

/** Returns the tally of a worker without deliveries. */
export function emptyTally(): Tally {
  const rooms = Object.values(WAITS).map((wait) => [wait!.takes, { count: 0, bytes: 0 }]);
  return Object.fromEntries(rooms);
}
