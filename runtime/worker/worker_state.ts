/**
 * The states of a worker, and the moves between them.
 *
 * ```text
 * State      The worker                                                        Moves to
 * starting   has not subscribed yet                                            receiving, paused, resting, requeuing
 * receiving  has a subscription, or is making one                              paused, resting, requeuing
 * paused     has ended its subscription for a manual pause                     receiving, resting, requeuing
 * resting    has ended it, and subscribes again when it has room               receiving, requeuing
 * requeuing  requeues what waits, and takes nothing until its receives answer  the state in `next`
 * stopping   receives no more, and finishes what it has                        stopped
 * stopped    has ended, or has run out of time
 * ```
 *
 * Every state above `stopping` also moves to `stopping`. A wait for a rate limit, a 429 or a circuit is no state of
 * the worker: the gate holds its messages back, and the subscription stays. So does a pause on Kafka.
 *
 * @module
 */

import type { RequeueCause } from "../delivery/waits.ts";

type Steady = "starting" | "receiving" | "paused" | "resting";

/** The state of a worker. `requeue` is set from the decision to requeue until the open receives have answered. */
export type WorkerState =
  | { readonly is: Steady | "stopped"; readonly requeue?: undefined }
  | { readonly is: "requeuing"; readonly requeue: RequeueCause; readonly next: Steady }
  | { readonly is: "stopping"; readonly requeue?: RequeueCause | undefined };

/** What a worker does besides receiving and starting messages. */
export type Step =
  | "subscribe"
  /** It ends its subscription: for a manual pause, or until it has room. */
  | "pause"
  | "rest"
  /** It closes the ended subscriptions that have no delivery left. */
  | "closeRetired"
  /** It begins a requeue, which takes what waits in each round, and ends when the open receives have answered. */
  | "beginFullRequeue"
  | "beginSurplusRequeue"
  | "requeueWaiting"
  | "endRequeue"
  /** It receives no more. What waits is requeued at once, runs first, or runs as far as the plan of a stop allows. */
  | "stopNow"
  | "drainAndStop"
  | "stopByPlan"
  | "end";

/** Returns the state after a step. */
export function stateAfter(state: WorkerState, step: Step): WorkerState {
  switch (step) {
    case "subscribe":
      return moved(state, "receiving");
    case "pause":
      return moved(state, "paused");
    case "rest":
      return moved(state, "resting");
    case "beginFullRequeue":
      return requeuing(state, "paused");
    case "beginSurplusRequeue":
      return requeuing(state, "surplus");
    case "endRequeue":
      return requeuing(state, undefined);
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

/** Returns the state after the worker has begun or ended a subscription. A pause does not end a rest. */
export function moved(state: WorkerState, to: Exclude<Steady, "starting">): WorkerState {
  if (state.is === "stopping" || state.is === "stopped") return state;
  const from = state.is === "requeuing" ? state.next : state.is;
  const next = from === "resting" && to === "paused" ? from : to;
  return state.is === "requeuing" ? { ...state, next } : { is: next };
}

/** Returns the state while the worker requeues for a cause, and without a cause the state after that. */
export function requeuing(state: WorkerState, requeue: RequeueCause | undefined): WorkerState {
  if (state.is === "stopped" || state.requeue === requeue) return state;
  if (state.is === "stopping") return { ...state, requeue };
  const next = state.is === "requeuing" ? state.next : state.is;
  return requeue === undefined ? { is: next } : { is: "requeuing", requeue, next };
}

/** Returns true when the worker receives no more. */
export function isEnding({ is }: WorkerState): boolean {
  return is === "stopping" || is === "stopped";
}

/** Returns true when the worker has no subscription on purpose, so that the broker pushes nothing that would only wait. */
export function rests(state: WorkerState): boolean {
  return (state.is === "requeuing" ? state.next : state.is) === "resting";
}
