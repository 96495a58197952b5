/**
 * Defines a worker's states, and the state that each _step_ leads to. `next_step.ts` chooses the
 * steps, and `Worker` carries them out. A _waiting_ delivery is a received message whose handler
 * has yet to start, or to start again.
 *
 * ```text
 * State      The worker                                      Moves to
 * starting   has not subscribed yet                          receiving, paused, resting, requeuing
 * receiving  has a subscription, or is subscribing           paused, resting, requeuing
 * paused     has unsubscribed for a manual pause             receiving, resting, requeuing
 * resting    has unsubscribed until it has room again        receiving, requeuing
 * requeuing  is returning waiting deliveries to the broker   the state in `next`
 * stopping   has stopped receiving, and finishes its work    stopped
 * stopped    has ended, or has run out of time
 * ```
 *
 * Every state above `stopping` can also move to `stopping`.
 *
 * A wait for a rate limit, an HTTP 429 or an open circuit breaker has no state here, and neither
 * does a pause on Kafka. The worker stays subscribed while the queue's `Gate` holds messages back,
 * unless the wait is longer than the broker lets a message go unsettled.
 *
 * @module
 */

import type { RequeueCause } from "../delivery/waits.ts";

/** The states that a requeue can interrupt, and return to. */
type BaseState = "starting" | "receiving" | "paused" | "resting";

/**
 * A worker's state. `requeue` is the cause of a requeue in progress. It is set from the decision to
 * requeue until all `receive` calls in flight have returned, and no new call is made meanwhile.
 */
export type WorkerState =
  | { readonly is: BaseState | "stopped"; readonly requeue?: undefined }
  | { readonly is: "requeuing"; readonly requeue: RequeueCause; readonly next: BaseState }
  | { readonly is: "stopping"; readonly requeue?: RequeueCause | undefined };

/** An action of a worker, other than receiving messages and starting handlers. */
export type Step =
  | "subscribe"
  /** Unsubscribe for a manual pause. */
  | "pause"
  /** Unsubscribe until the worker has room again. */
  | "rest"
  /** Close the subscriptions that have stopped receiving and have no unsettled delivery left. */
  | "closeRetired"
  /**
   * A requeue begins with one of the `begin` steps. `requeueWaiting` then runs on each pass of the
   * worker's loop, and `endRequeue` follows when the receives in flight have returned. A _surplus_
   * requeue sheds excess prefetch, or clears the way for a message that may have crashed a worker.
   */
  | "beginFullRequeue"
  | "beginSurplusRequeue"
  | "requeueWaiting"
  | "endRequeue"
  /**
   * Stop receiving for good. Waiting deliveries are requeued immediately (`stopNow`), are all run
   * first (`drainAndStop`), or are run as far as the shutdown's deadlines allow (`stopByPlan`).
   */
  | "stopNow"
  | "drainAndStop"
  | "stopByPlan"
  | "end";

export function stateAfter(state: WorkerState, step: Step): WorkerState {
  switch (step) {
    case "subscribe":
      return stateAfterSubscriptionChange(state, "receiving");
    case "pause":
      return stateAfterSubscriptionChange(state, "paused");
    case "rest":
      return stateAfterSubscriptionChange(state, "resting");
    case "beginFullRequeue":
      return withRequeue(state, "paused");
    case "beginSurplusRequeue":
      return withRequeue(state, "surplus");
    case "endRequeue":
      return withRequeue(state, undefined);
    case "stopNow":
    case "drainAndStop":
    case "stopByPlan":
      return isEnding(state) ? state : { is: "stopping", requeue: state.requeue };
    case "end":
      return { is: "stopped" };
    case "closeRetired":
    case "requeueWaiting":
      return state;
  }
}

/**
 * Returns the state after the worker has subscribed or unsubscribed. During a requeue, only `next`
 * changes. A resting worker stays resting when it is paused.
 */
export function stateAfterSubscriptionChange(
  state: WorkerState,
  target: Exclude<BaseState, "starting">,
): WorkerState {
  if (state.is === "stopping" || state.is === "stopped") return state;
  const previous = state.is === "requeuing" ? state.next : state.is;
  const next = previous === "resting" && target === "paused" ? previous : target;
  return state.is === "requeuing" ? { ...state, next } : { is: next };
}

/** Returns the state after a requeue begins with `cause`, or ends if `cause` is undefined. */
export function withRequeue(state: WorkerState, cause: RequeueCause | undefined): WorkerState {
  if (state.is === "stopped" || state.requeue === cause) return state;
  if (state.is === "stopping") return { ...state, requeue: cause };
  const next = state.is === "requeuing" ? state.next : state.is;
  return cause === undefined ? { is: next } : { is: "requeuing", requeue: cause, next };
}

/** Returns true if the worker has stopped receiving for good. */
export function isEnding({ is }: WorkerState): boolean {
  return is === "stopping" || is === "stopped";
}

/**
 * Returns true if the worker has unsubscribed on purpose, so that the broker does not push messages
 * that would only wait.
 */
export function isResting(state: WorkerState): boolean {
  return (state.is === "requeuing" ? state.next : state.is) === "resting";
}
