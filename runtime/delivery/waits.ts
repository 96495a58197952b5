/**
 * Describes every state in which a received message (a _delivery_) waits inside its worker.
 *
 * `WAITS` has one row for each state. The worker reads it to decide how many more messages it may
 * receive (its _window_), which deliveries to requeue, and what `health()` reports.
 *
 * @module
 */

/** Why the worker requeues waiting messages. `surplus` means that it holds more than it should. */
export type RequeueCause = "shutdown" | "paused" | "surplus";

/**
 * The capacity that a waiting delivery occupies, which bounds how many may wait like it.
 *
 * - `ready`: a position in the window, as a handler's next message or as prefetch.
 * - `blocked`: part of the _look-ahead_, an extra allowance for messages that others may overtake.
 *   Once that allowance is used up, a position in the window.
 * - `withSlot`: one of the worker's `concurrency` handler slots.
 * - `withoutSlot`, `delay`: nothing that another message needs. Each has its own maximum count, so
 *   that a thousand duplicates neither stop the worker nor take the room of retries.
 * - `permit`: a position in the window, until its cap is known to be full. The local `perKey` then
 *   bounds the deliveries of each key, and the handlers of all workers bound the full keys.
 * - `finishing`: whatever its run still holds.
 */
export type Room =
  | "ready"
  | "blocked"
  | "withSlot"
  | "withoutSlot"
  | "delay"
  | "permit"
  | "finishing";

/**
 * When a run is charged to a rate limit: before any plugin, after the built-in plugins, or after
 * all plugins. An in-process limit reserves capacity until that point, and releases it if the run
 * ends first.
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
  /** When the next run is charged. If the last run reached this point, `atStart` applies. */
  readonly chargePoint: ChargePoint;
  /** The counter of `health()` that includes the delivery. */
  readonly countsAs: "inFlight" | "delayedLocally";
}

export type WaitState =
  | "ready"
  | "queued"
  | "awaitingPermit"
  | "rateLimited"
  | "awaitingGate"
  | "awaitingDependency"
  | "awaitingStore"
  | "awaitingClaim"
  | "finishing"
  | "awaitingWrite"
  | "delayedLocally"
  | "awaitingRoom"
  | "awaitingRetry";

// The values of `Wait.requeue`. A cause that is not listed leaves the delivery waiting.
const ALWAYS: Wait["requeue"] = { surplus: "surplus", paused: "paused", shutdown: "shutdown" };
const ON_STOP: Wait["requeue"] = { paused: "paused", shutdown: "shutdown" };
const ON_STOP_OR_CLOSE: Wait["requeue"] = { ...ON_STOP, surplusWithClose: "surplus" };
/** Reports a shutdown as `surplus`. On Pulsar `shutdown` would warn, but this wait is normal. */
const WITHOUT_WARNING: Wait["requeue"] = { ...ON_STOP_OR_CLOSE, shutdown: "surplus" };

/** The rules for each waiting state. Looking up any other state gives undefined. */
export const WAITS: Readonly<Record<WaitState, Wait> & Partial<Record<string, Wait>>> = {
  /**
   * Waits for a handler slot, for its batch to fill, or for a rate limit's store to answer. If the
   * message may have caused a crash, it waits to run in isolation.
   */
  ready: row("backlog", "ready", ALWAYS, "atStart", "inFlight"),
  /** Waits for earlier deliveries of its partition, group, session or key. */
  queued: row("backlog", "blocked", ALWAYS, "atStart", "inFlight"),
  /** Waits for a permit of a cap that all workers share. */
  awaitingPermit: row("backlog", "permit", ALWAYS, "atStart", "inFlight"),
  /** Waits for capacity under a rate limit, or for its key's pause to end. */
  rateLimited: row("backlog", "blocked", ALWAYS, "atStart", "inFlight"),
  /** Waits for the queue's pause to end, after an HTTP 429 or a failed circuit breaker trial. */
  awaitingGate: row("backlog", "blocked", ALWAYS, "atStart", "inFlight"),
  /** Waits for a failed dependency that the next message would need too. */
  awaitingDependency: row("reruns", "withSlot", ON_STOP, "atUserCode", "inFlight"),
  /** Waits for a failed store that only some handlers need, such as the job store. */
  awaitingStore: row("reruns", "withoutSlot", ON_STOP_OR_CLOSE, "atUserCode", "inFlight"),
  /** Waits for another delivery's _claim_: an idempotency lock, or a schedule's lease. */
  awaitingClaim: row("reruns", "withoutSlot", WITHOUT_WARNING, "atHandler", "delayedLocally"),
  /**
   * Waits for the _last write_ that follows its handler, which marks the message as processed or
   * stores a result. A shutdown waits for that write as it does for a handler.
   */
  finishing: row("slots", "finishing", {}, "atStart", "inFlight"),
  /** Waits to repeat a failed last write. It makes room in the window for other messages. */
  awaitingWrite: row("slots", "withoutSlot", {}, "atStart", "inFlight"),
  /**
   * Waits out a retry delay that the broker cannot provide, or the backoff after a failed write. A
   * shutdown ends the wait, in the settler.
   */
  delayedLocally: row("settler", "delay", {}, "atStart", "delayedLocally"),
  /**
   * Waits in the worker for its next attempt, because the queue was too full for a retry copy. A
   * shutdown tries once more to publish the copy.
   */
  awaitingRoom: row("settler", "delay", {}, "atStart", "delayedLocally"),
  /** Waits in the worker for its next attempt, because the broker cannot retry. */
  awaitingRetry: row("settler", "delay", ON_STOP, "atStart", "delayedLocally"),
};

function row(
  keeper: Wait["keeper"],
  takes: Room,
  requeue: Wait["requeue"],
  chargePoint: ChargePoint,
  countsAs: Wait["countsAs"],
): Wait {
  return { keeper, takes, requeue, chargePoint, countsAs };
}

/** The count and the body bytes of the deliveries that wait in each `Room`. */
type RoomTotals = Readonly<Record<Room, { count: number; bytes: number }>>;

/** A worker's running totals. `ActiveDelivery.moveTo` updates all but the last two. */
export interface Tally extends RoomTotals {
  /** The number of deliveries in each waiting state. */
  readonly inState: Record<WaitState, number>;
  /** The handler slots in use, which `SlotLedger` counts. The deliveries of a batch share one. */
  busySlots: number;
  /** Counts each delivery's first run, except probes. While it rises, the queue is not stalled. */
  starts: number;
}

export function emptyTally(): Tally {
  const rooms = Object.values(WAITS).map((wait) => [wait!.takes, { count: 0, bytes: 0 }]);
  const inState = Object.fromEntries(Object.keys(WAITS).map((state) => [state, 0]));
  return { ...Object.fromEntries(rooms), inState, busySlots: 0, starts: 0 };
}

/**
 * The worker stops receiving while this many deliveries wait out a delay in it. It never skips a
 * retry's delay to make room.
 */
export const MAX_DELAYED_LOCALLY = 10_000;

/** The worker stops receiving when the bodies that wait without a slot reach this total size. */
export const MAX_WAITING_BYTES: number = 64 * 2 ** 20;

/** Returns the bytes that count towards `MAX_WAITING_BYTES`. Prefetch has its own limit. */
export function waitingBytes({ blocked, withoutSlot, delay, permit }: Tally): number {
  return blocked.bytes + withoutSlot.bytes + delay.bytes + permit.bytes;
}
