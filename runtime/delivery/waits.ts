/**
 * Describes every state in which a received message (a _delivery_) waits inside its worker.
 *
 * `WAITS` has one row for each state. The worker reads it to decide how many more messages it may
 * receive (its _window_), which deliveries to requeue, and what `health()` reports.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";

/** Why the worker requeues waiting messages. `surplus` means that it holds more than it should. */
export type RequeueCause = "shutdown" | "paused" | "surplus";

/**
 * The capacity that a waiting delivery occupies, which bounds how many may wait like it.
 *
 * - `ready`: a place in the window, as a handler's next message or as prefetch.
 * - `blocked`: a look-ahead place, for messages that others may overtake. Once those places are
 *   taken, a place in the window.
 * - `withSlot`: one of the worker's `concurrency` handler slots.
 * - `withoutSlot`, `delay`: nothing that another message needs. Each has its own maximum count.
 * - `finishing`: whatever its run still holds.
 */
export type Room = "ready" | "blocked" | "withSlot" | "withoutSlot" | "delay" | "finishing";

/**
 * When a run is charged to a rate limit: before any plugin, after the built-in plugins, or after
 * all plugins. A limit without a store reserves the start until then, and releases the reservation
 * if the run ends first.
 */
export type ChargePoint = "atStart" | "atUserCode" | "atHandler";

/** How the worker treats a delivery in one waiting state. */
export interface Wait {
  /** The part of the worker that holds the delivery and ends its wait. */
  readonly keeper: "backlog" | "reruns" | "slots" | "settler";
  readonly takes: Room;
  /**
   * Maps each cause for which the delivery is requeued to the cause that its event reports.
   * `surplusWithClose` is for Pulsar, where requeueing excess prefetch requires closing the
   * subscription, and any delivery that stayed would prevent the close.
   */
  readonly requeue: { readonly [Cause in RequeueCause | "surplusWithClose"]?: RequeueCause };
  /** When the next run is charged. If the last run got that far, it is `atStart` instead. */
  readonly chargePoint: ChargePoint;
  /** The counter of `health()` that includes the delivery. */
  readonly countsAs: "inFlight" | "delayedLocally";
  /** The reason to report if the queue stalls on this wait. */
  readonly stall: StallReason | undefined;
}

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

// The values of `Wait.requeue`.
const ALWAYS: Wait["requeue"] = { surplus: "surplus", paused: "paused", shutdown: "shutdown" };
const UNLESS_SURPLUS: Wait["requeue"] = { paused: "paused", shutdown: "shutdown" };
const ALSO_AT_CLOSE: Wait["requeue"] = { ...UNLESS_SURPLUS, surplusWithClose: "surplus" };
/** Waiting for a claim is normal, but on Pulsar the cause `shutdown` would emit a warning. */
const WITHOUT_WARNING: Wait["requeue"] = { ...ALSO_AT_CLOSE, shutdown: "surplus" };

/** What a delivery waits for in each state. Looking up any other state gives undefined. */
export const WAITS: Readonly<Record<WaitState, Wait> & Partial<Record<string, Wait>>> = {
  /** A slot, its batch, a rate limit's store or, if it may have caused a crash, its isolation. */
  ready: row("backlog", "ready", ALWAYS, "atStart", "inFlight"),
  /** Earlier deliveries of its partition, group, session or key. */
  queued: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** Capacity under a rate limit, or the end of its key's pause. */
  rateLimited: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "rateLimit"),
  /** The end of the queue's pause, after an HTTP 429 or a failed circuit breaker probe. */
  awaitingGate: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** A failed dependency that the next message would need too. */
  awaitingDependency: row(
    "reruns",
    "withSlot",
    UNLESS_SURPLUS,
    "atUserCode",
    "inFlight",
    "dependency",
  ),
  /** A failed store that only some handlers need, such as the job store. */
  awaitingStore: row(
    "reruns",
    "withoutSlot",
    ALSO_AT_CLOSE,
    "atUserCode",
    "inFlight",
    "dependency",
  ),
  /** A _claim_ that another delivery holds: an idempotency lock, or a schedule's lease. */
  awaitingClaim: row("reruns", "withoutSlot", WITHOUT_WARNING, "atHandler", "delayedLocally"),
  /** A last write, such as an idempotency mark or a result. Shutdown awaits it like a handler. */
  finishing: row("slots", "finishing", {}, "atStart", "inFlight"),
  /** The next try of a last write. It makes room in the window for other kinds of messages. */
  awaitingWrite: row("slots", "withoutSlot", {}, "atStart", "inFlight"),
  /** A retry delay that the broker cannot keep, or a failed write's backoff. Shutdown ends it. */
  delayedLocally: row("settler", "delay", {}, "atStart", "delayedLocally"),
  /** Its next attempt, as the queue was too full for a retry copy. Shutdown tries a copy again. */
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

/** A worker's delivery count and body bytes in each room. `ActiveDelivery.moveTo` updates it. */
export type Tally = Readonly<Record<Room, { count: number; bytes: number }>>;

export function emptyTally(): Tally {
  const rooms = Object.values(WAITS).map((wait) => [wait!.takes, { count: 0, bytes: 0 }]);
  return Object.fromEntries(rooms);
}

/** The worker stops receiving when the bodies that wait without a slot reach this total size. */
export const MAX_WAITING_BYTES: number = 64 * 2 ** 20;

/** Returns the bytes that count towards `MAX_WAITING_BYTES`. Prefetch has its own limit. */
export function waitingBytes({ blocked, withoutSlot, delay }: Tally): number {
  return blocked.bytes + withoutSlot.bytes + delay.bytes;
}
