/**
 * Lists a worker's _holds_: the reasons why it starts nothing.
 *
 * Stalls, readiness, the shutdown and the other readers ask only for the fields of a `Hold`, so a
 * new limit needs one row in `ROWS`. Add its option to `mayWait` in `subscribe_options.ts` too.
 *
 * A hold only describes. `Backlog`, `Window` and `Seat` enforce the limits with their own checks,
 * because `findHolds` allocates, and so must stay off the path of a healthy message.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";
import type { Situation } from "./situation.ts";
import { isEnding } from "./worker_state.ts";

export interface Hold {
  /** What a stall reports if this is the main hold. */
  readonly reason: StallReason;
  /** Set if the hold makes the worker not ready. It is the text for `health().reasons`. */
  readonly fault?: string | undefined;
  /** The error for `health().lastError`, if `Receivers.lastError` does not record it. */
  readonly error?: Error;
  /**
   * Set if no work in progress will end the hold, so that the worker can only wait. It is the length
   * of that wait, or Infinity if that is unknown.
   */
  readonly waitMs?: number | undefined;
  /** True if a free handler slot would not help. Waiting messages then do not lack a slot. */
  readonly idlesSlots?: boolean;
}

/** Returns a hold if it applies. */
type Row = (situation: Situation) => Hold | false | undefined;

/** The order decides which hold is the main one: faults first, and ordinary waits last. */
const ROWS: readonly Row[] = [
  // Nothing starts beside a circuit breaker's probe, so free slots do not matter if it hangs.
  ({ env: { clock, options }, gate, manager }) =>
    gate.probing && !gate.mayStart &&
    clock.elapsed() - manager.active.lastActivityAtMs() >= options.stallAfterMs &&
    { reason: "handlersBusy" },

  pauseOf,

  ({ env, gate }) => {
    const error = gate.limits?.failure?.error;
    const fault = `the rate limit store for '${env.queue}' is failing: ${error?.message}`;
    return error && { reason: "rateLimitStore", fault, error };
  },

  ({ env, manager }) => {
    const error = manager.backlog.permits?.holder?.failure;
    const fault = `the worker for '${env.queue}' cannot get permits: ${error?.message}`;
    return error && { reason: "rateLimitStore", fault, error };
  },

  (situation) =>
    situation.receivers.isFailing && { reason: "connection", fault: describeBackOff(situation) },

  ({ receivers }) => receivers.current?.isSubscribing && { reason: "connection" },

  // The other queues in `priority` use the slots, or claim the starts.
  ({ seat }) => {
    const reason = seat?.stallReason;
    return reason && { reason, idlesSlots: true };
  },

  (situation) =>
    situation.manager.isBackingOff &&
    { reason: "dependency", fault: describeBackOff(situation), waitMs: Infinity },

  ({ manager }) => manager.settler.full && { reason: "writeFailed" },

  ({ env: { tally, flow } }) => tally.busySlots >= flow.concurrency && { reason: "handlersBusy" },

  rateLimitOf,

  // `isPostponed`: the worker has requeued a suspect, and receives nothing for now.
  ({ manager: { isolation: { hasOrAwaitsTurn, isPostponed, excludesOthers }, isIdle } }) =>
    ((hasOrAwaitsTurn && !isIdle) || isPostponed || excludesOthers) && { reason: "suspect" },

  ({ manager }) => manager.window.isAtRetryLimit && { reason: "retriesWaiting" },

  ({ manager }) => manager.backlog.permits?.holdsUpOthers && { reason: "blocked" },

  ({ manager }) => manager.backlog.permits?.awaitsOtherQueues && { reason: "priority" },

  ({ manager: { backlog: { permits } } }) =>
    permits && permits.counts.waiting > 0 &&
    { reason: "sharedConcurrency", waitMs: permits.isStarved ? Infinity : undefined },

  ({ env: { tally: { inState } }, manager }) =>
    (inState.queued + inState.awaitingGate > 0 || manager.window.isAtWaitingLimit) &&
    { reason: "blocked" },

  ({ manager }) => manager.backlog.gathering.gathered > 0 && { reason: "batch" },

  // A full cap also concerns the deliveries that wait for something else first.
  ({ manager: { backlog } }) =>
    backlog.size > 0 && backlog.permits?.isTotalFull &&
    { reason: "sharedConcurrency", idlesSlots: true },

  // Delayed messages that are due stay in the companion while the broker refuses to take them.
  ({ env }) => env.companion?.link?.isStuck(env.queue) && { reason: "writeFailed" },
];

/** Returns every hold that applies, the main one first. */
export function findHolds(situation: Situation): Hold[] {
  // Behind a closed gate the worker asks no broker and no store, so all else may be stale.
  const rows = situation.gate.closed ? [pauseOf] : ROWS;
  return rows.flatMap((row) => row(situation) || []);
}

/** Returns true if a rate limit is the main hold, apart from the other queues in `priority`. */
export function isRateLimited(holds: readonly Hold[]): boolean {
  return holds.find(({ reason }) => reason !== "priority")?.reason === "rateLimit";
}

/** An open circuit is a fault even during another kind of pause. */
function pauseOf({ state, gate }: Situation): Hold | undefined {
  if (gate.paused === undefined) return undefined;
  // A stopping worker gives up on a pause in its next pass, together with the message that caused it.
  const opening = gate.closed && !isEnding(state) ? gate.opening : undefined;
  return {
    reason: gate.paused,
    fault: gate.circuitFailure,
    waitMs: opening && (opening.kind === "timed" ? opening.inMs : Infinity),
    idlesSlots: !gate.mayStart,
  };
}

function rateLimitOf({ state, gate, manager }: Situation): Hold | undefined {
  if (gate.limits === undefined) return undefined;
  const { limitWaits, slotsAwaitingLimit } = manager.backlog;
  // A refused delivery is `ready` again while its next try waits for the store's answer.
  const isAskingAgain = slotsAwaitingLimit > 0 &&
    manager.deliveries().some((active) => limitWaits.wasRefused(active));
  if (limitWaits.size === 0 && !isAskingAgain && gate.limits.receivable(1) > 0) return undefined;
  // A stopping worker receives no more, so only its waiting deliveries count.
  const untilReceiveMs = isEnding(state) ? 0 : gate.knownWaitMs;
  const mustWait = untilReceiveMs > 0 || limitWaits.size > 0;
  const waitMs = mustWait ? Math.max(untilReceiveMs, limitWaits.longestWaitMs) : undefined;
  return { reason: "rateLimit", waitMs };
}

function describeBackOff({ env, receivers }: Situation): string {
  return `the worker for '${env.queue}' is backing off: ${receivers.lastError?.message}`;
}
