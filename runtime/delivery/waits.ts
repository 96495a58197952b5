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
 * - `ready`: the place of a handler's next message, or of the prefetch.
 * - `blocked`: one of the places for messages that others may overtake, and beyond those a place in the window.
 * - `withSlot`: a handler slot.
 * - `withoutSlot`, `delay`: nothing that another message needs. Each has a bound in number.
 * - `finishing`: what its run holds.
 */
export type Room = "ready" | "blocked" | "withSlot" | "withoutSlot" | "delay" | "finishing";

/**
 * When a run is charged to a rate limit: before its plugins, after those of this library, or after all of them.
 * A limit without a store reserves the start until then, and gives it back if the run ends first.
 */
export type ChargePoint = "atStart" | "atUserCode" | "atHandler";

/** The answers of one wait. */
export interface Wait {
  /** The part of the worker that keeps the delivery, and ends its wait. */
  readonly keeper: "backlog" | "reruns" | "slots" | "settler";
  readonly takes: Room;
  /**
   * The causes for which it is requeued, each with the cause that its event names. `surplusWithClose` is a requeue of excess
   * prefetch after which the subscription must close, which it cannot while it has a delivery.
   */
  readonly requeue: { readonly [Cause in RequeueCause | "surplusWithClose"]?: RequeueCause };
  /** When its next run is charged, unless the last one got as far as that. */
  readonly chargePoint: ChargePoint;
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
  | "awaitingWrite"
  | "delayedLocally"
  | "awaitingRoom";

const ALWAYS: Wait["requeue"] = { surplus: "surplus", paused: "paused", shutdown: "shutdown" };
const NO_SURPLUS: Wait["requeue"] = { paused: "paused", shutdown: "shutdown" };
const AT_CLOSE: Wait["requeue"] = { ...NO_SURPLUS, surplusWithClose: "surplus" };
/** A wait for a claim is no fault, and on Pulsar the event of a stop would be a warning. */
const QUIETLY: Wait["requeue"] = { ...AT_CLOSE, shutdown: "surplus" };

/** A state without a row is no wait. */
export const WAITS: Readonly<Record<WaitState, Wait> & Partial<Record<string, Wait>>> = {
  /** For a slot, its batch, the store of a rate limit, or as a suspect for its turn. */
  ready: row("backlog", "ready", ALWAYS, "atStart", "inFlight"),
  /** Behind others of its ordering unit or key. */
  queued: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** For its turn under a rate limit, or for the end of its key's pause. */
  rateLimited: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "rateLimit"),
  /** For the end of the queue's pause, after a 429 or a failed probe. */
  awaitingGate: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** For a dependency that the next message would need too. */
  awaitingDependency: row("reruns", "withSlot", NO_SURPLUS, "atUserCode", "inFlight", "dependency"),
  /** For a store that only some handlers need, such as that of jobs. */
  awaitingStore: row("reruns", "withoutSlot", AT_CLOSE, "atUserCode", "inFlight", "dependency"),
  /** For the idempotency claim or the tick lease of another delivery. */
  awaitingClaim: row("reruns", "withoutSlot", QUIETLY, "atHandler", "delayedLocally"),
  /** For a last write, such as its mark or its result. A stop waits for it as for a handler. */
  finishing: row("slots", "finishing", {}, "atStart", "inFlight"),
  /** For the next try of such a write. It makes room in the window, so that other kinds of messages go on. */
  awaitingWrite: row("slots", "withoutSlot", {}, "atStart", "inFlight"),
  /** For the delay of a retry that the broker cannot keep, or the next try of a failed write. A stop cuts it short. */
  delayedLocally: row("settler", "delay", {}, "atStart", "delayedLocally"),
  /** For its next attempt, because the queue had no room for its copy. A stop tries the copy once more. */
  awaitingRoom: row("settler", "delay", {}, "atStart", "delayedLocally"),
};

function row(
  keeper: Wait["keeper"],
  takes: Room,
  requeue: Wait["requeue"],
  chargePoint: ChargePoint,
  countsAs: Wait["countsAs"],
  stall?: StallReason,
): Wait {
  return { keeper, takes, requeue, chargePoint, countsAs, stall };
}

/** For each room of one worker: the deliveries in it, and the bytes of their bodies. Each move keeps it current. */
export type Tally = Readonly<Record<Room, { count: number; bytes: number }>>;

/** Returns the tally of a worker without deliveries. */
export function emptyTally(): Tally {
  const rooms = Object.values(WAITS).map((wait) => [wait!.takes, { count: 0, bytes: 0 }]);
  return Object.fromEntries(rooms);
}

/** The bound of the bodies of all deliveries that wait without a slot, in bytes. At it, the worker receives no more. */
export const MAX_WAITING_BYTES: number = 64 * 2 ** 20;

/** Returns the bytes that count towards {@linkcode MAX_WAITING_BYTES}. The window has a bound of its own. */
export function waitingBytes({ blocked, withoutSlot, delay }: Tally): number {
  return blocked.bytes + withoutSlot.bytes + delay.bytes;
}
