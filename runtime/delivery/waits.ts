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

/** The rules for each waiting state. Looking up any other state gives undefined. */
export const WAITS: Readonly<Record<WaitState, Wait> & Partial<Record<string, Wait>>> = {
  /**
   * Waits for a handler slot, for its batch to fill, or for a rate limit's store to answer. If the
   * message may have caused a crash, it waits to run in isolation.
   */
  ready: row("backlog", "ready", ALWAYS, "atStart", "inFlight"),
  /** Waits for earlier deliveries of its partition, group, session or key. */
  queued: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** Waits for capacity under a rate limit, or for its key's pause to end. */
  rateLimited: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "rateLimit"),
  /** Waits for the queue's pause to end, after an HTTP 429 or a failed circuit breaker probe. */
  awaitingGate: row("backlog", "blocked", ALWAYS, "atStart", "inFlight", "blocked"),
  /** Waits for a failed dependency that the next message would need too. */
  awaitingDependency: row(
    "reruns",
    "withSlot",
    UNLESS_SURPLUS,
    "atUserCode",
    "inFlight",
    "dependency",
  ),
  /** Waits for a failed store that only some handlers need, such as the job store. */
  awaitingStore: row(
    "reruns",
    "withoutSlot",
    ALSO_AT_CLOSE,
    "atUserCode",
    "inFlight",
    "dependency",
  ),
  /** Waits for another delivery's _claim_: an idempotency lock, or a schedule's lease. */
  awaitingClaim: row("reruns", "withoutSlot", WITHOUT_WARNING, "atHandler", "delayedLocally"),
  /**
   * Waits for the _last write_ that follows its handler, such as an idempotency mark or a result. A
   * shutdown waits for that write as it does for a handler.
   */
  finishing: row("slots", "finishing", {}, "atStart", "inFlight"),
  /** Waits to repeat a failed last write. It makes room in the window for other messages. */
  awaitingWrite: row("slots", "withoutSlot", {}, "atStart", "inFlight"),
  /**
   * Waits out a retry delay that the broker cannot provide, or the backoff after a failed write. A
   * shutdown cuts the wait short.
   */
  delayedLocally: row("settler", "delay", {}, "atStart", "delayedLocally"),
  /**
   * Waits in the worker for its next attempt, because the queue was too full for a retry copy. A
   * shutdown tries once more to publish the copy.
   */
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
