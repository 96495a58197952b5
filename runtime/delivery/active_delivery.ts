/**
 * A _delivery_ (one arrival of a message) with the worker's state for it, from when it is received
 * until it is settled with the broker or lost. These are its states and transitions:
 *
 * ```text
 * State               Moves to
 * arrived             ready
 * ready               running, queued, awaitingPermit, rateLimited
 * queued              ready
 * awaitingPermit      ready
 * rateLimited         ready
 * running             finishing, awaitingDependency, awaitingStore, awaitingClaim, ready
 * finishing           awaitingWrite, awaitingDependency, awaitingStore, awaitingClaim, ready
 * awaitingWrite       awaitingDependency, awaitingStore, awaitingClaim, ready
 * awaitingDependency  ready
 * awaitingStore       ready
 * awaitingClaim       ready
 * awaitingGate        ready
 * deciding            settling, delayedLocally, awaitingRoom, awaitingRetry, awaitingGate,
 *                     running (its hook)
 * delayedLocally      settling
 * awaitingRoom        settling, ready
 * awaitingRetry       ready, deciding
 * settling            settling, deciding (after a failed write)
 * gone
 * ```
 *
 * Every state listed above `deciding` can also move to `deciding`, and every state to `gone`.
 *
 * A delivery is `running` during a _run_: one pass through its plugins and handler, or through its
 * `onFinalFailure` _hook_. It is `deciding` once it has an outcome, `settling` until the broker
 * answers, and `gone` when it is settled, lost or given up. Apart from `arrived`, the other states
 * are _waits_, which `waits.ts` explains. A _lease_ is the broker's time limit on the delivery.
 *
 * @module
 */

import type { KeyCheck } from "../../internal/util/clear_keys.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { Outcome } from "./decision.ts";
import type { EventSubject } from "../api/events.ts";
import { type Examination, type MessageFacts, UNREAD } from "./examine.ts";
import type { HandlerRoute } from "../api/router.ts";
import type { LeaseKeeper } from "./lease.ts";
import type { Suspicion } from "../isolation/verdict.ts";
import type { RunPermits } from "./permit.ts";
import type { Run } from "./run.ts";
import { type ChargePoint, type Tally, type Wait, WAITS, type WaitState } from "./waits.ts";
import type { Delivery, Subscription } from "../../transports/kit/transport.ts";

/** A delivery's state in the worker. The table at the top of this file lists the transitions. */
export type ActiveDeliveryState =
  | "arrived"
  | WaitState
  | "running"
  | "deciding"
  | "settling"
  | "gone";

/** The facts that decide when a delivery may start. They are read from the message on arrival. */
export interface Placement {
  /** The message's key for the option `concurrency`. */
  readonly key?: string | undefined;
  /** True if the user's key function has computed `key`. */
  readonly hasComputedKey?: boolean;
  /** The message's key for each rate limit. Absent or empty without limits or a handler to run. */
  readonly limitKeys?: readonly (string | undefined)[];
  /** The message's cost in each rate limit. Absent unless one of them has a `cost`. */
  readonly limitCosts?: readonly number[] | undefined;
  /** Throws if decrypting the payload changes one of the message's keys. */
  readonly checkKeys?: KeyCheck | undefined;
  /** True for a job, whose run may finish immediately because the job was cancelled. */
  readonly mayBeCancelled?: boolean;
  /** Set if the message is to wait for a batch. */
  readonly batchRoute?: BatchRoute | undefined;
  /** Set if the message may have crashed a worker. It must then run alone, and joins no batch. */
  readonly suspect?: Suspicion | undefined;
}

/** A failure that is not retried, and the route whose `onFinalFailure` hook must be called. */
export interface FinalFailure {
  readonly outcome: Extract<Outcome, { kind: "failed" | "neverSettled" }>;
  readonly route: HandlerRoute;
}

/** What a delivery needs from its worker's environment. */
interface DeliveryHost {
  readonly tally: Tally;
  readonly deadlines: Deadlines;
}

const EMPTY_PLACEMENT: Placement = {};

/** A delivery that the worker is responsible for. Fields are grouped by who writes them. */
export class ActiveDelivery {
  readonly delivery: Delivery;
  /** The subscription that received the delivery, and that settles it. */
  readonly subscription: Subscription;
  /** The delivery's sequence number in its worker, in order of arrival. */
  readonly arrival: number;
  /** The time of arrival, by `Clock.elapsed`. */
  readonly arrivedAtMs: number;

  // Written by the DeliveryManager and its HandlerSlots, with their parts.
  /** Extends the lease. Undefined if there is none, or if the worker had already stopped. */
  lease: LeaseKeeper | undefined;
  /** True if the lease was lost, even if that was too late to prevent the settlement. */
  lost = false;
  /** What `examine` has read from the message, or `UNREAD` before that. */
  message: MessageFacts = UNREAD;
  /** The result of examining the message on arrival. It is kept until the first run uses it. */
  examined: Examination | undefined;
  placement: Placement = EMPTY_PLACEMENT;
  /** Set once the message has failed for good. Any further run calls `onFinalFailure`. */
  finalFailure: FinalFailure | undefined;
  outcome: Outcome | undefined;
  /** The current run, or else the latest one. */
  run: Run | undefined;
  /**
   * The number of runs that an HTTP 429 or a rate limit refused, or that failed while testing
   * whether a circuit breaker can close.
   */
  turnedAway = 0;
  /** The number of runs that ended with a `RerunError`. */
  rerunCount = 0;

  // Written by the Backlog. RateLimits may also postpone `chargePoint`, and RunCharges resets it.
  /** When the next run is charged to the rate limits. It returns to `atStart` after the charge. */
  chargePoint: ChargePoint = "atStart";
  /** The permits of shared caps that the delivery has for its next run, which takes them over. */
  permits: RunPermits | undefined;
  /** The batch that the delivery is waiting in, until that batch starts. */
  batch: object | undefined;
  /** True while later deliveries of its key or ordering unit may run, although it is unsettled. */
  letsOthersPass = false;

  // Written by the Settler.
  /** True once the client's `Jobs` was notified that the message is dead-lettered or dropped. */
  isFinalFailureReported = false;
  /** How much of a retry's or release's delay the delivery has already spent in the worker. */
  waitedMs = 0;
  /**
   * A retry may publish a copy of the message. If the queue is too full or the broker cannot retry,
   * the worker retries locally. This is the attempt count the copy would have had, or else 0.
   */
  keptAttempts = 0;

  #state: ActiveDeliveryState = "arrived";
  /** Ends the current wait, if that began with `waitUntil`. */
  #waitTimer: Deadline | undefined;
  readonly #worker: DeliveryHost;

  constructor(
    delivery: Delivery,
    subscription: Subscription,
    arrival: number,
    arrivedAtMs: number,
    worker: DeliveryHost,
  ) {
    this.#worker = worker;
    this.delivery = delivery;
    this.subscription = subscription;
    this.arrival = arrival;
    this.arrivedAtMs = arrivedAtMs;
  }

  get state(): ActiveDeliveryState {
    return this.#state;
  }

  /** Changes the state. Only the simulation tests check the transition against the table above. */
  moveTo(state: ActiveDeliveryState): void {
    if (this.#waitTimer) {
      this.#worker.deadlines.remove(this.#waitTimer);
      this.#waitTimer = undefined;
    }
    this.#adjustTally(-1);
    this.#state = state;
    this.#adjustTally(1);
  }

  /** Begins a wait that calls `onDue` at `atMs`, by `Clock.elapsed`. Any move cancels that call. */
  waitUntil(state: WaitState, atMs: number, onDue: () => void): void {
    this.moveTo(state);
    this.#waitTimer = this.#worker.deadlines.at(atMs, onDue);
  }

  /** Adds the delivery to the totals of its current wait, if any, or subtracts it from them. */
  #adjustTally(sign: 1 | -1): void {
    const { wait } = this;
    if (wait === undefined) return;
    const { tally } = this.#worker;
    tally.inState[this.#state as WaitState] += sign;
    const totals = tally[wait.takes];
    totals.count += sign;
    totals.bytes += sign * this.delivery.body.length;
  }

  /**
   * Drops the references to the last run's error, before the delivery waits for its next run. An
   * error may hold a whole HTTP response, which the limit on waiting bodies does not count.
   */
  forgetError(): void {
    const kind = this.outcome?.kind;
    if (kind === "failed" || kind === "deferred") this.outcome = { kind, error: undefined };
    // A batch keeps the errors and the data of all its members.
    if (this.run) this.run.call = undefined;
  }

  /** Resets the delivery for a retry within the worker, after `attempts` earlier attempts. */
  prepareLocalRetry(attempts: number): void {
    this.keptAttempts = attempts;
    this.turnedAway = 0;
    this.rerunCount = 0;
    this.setMessage(this.message);
  }

  /** Stores the facts from `examine`, and raises their attempt count to include local retries. */
  setMessage(message: MessageFacts): void {
    const reconciled = this.keptAttempts;
    this.message = reconciled > message.reconciled ? { ...message, reconciled } : message;
  }

  /** The current state's row in `WAITS`, or undefined if the delivery is not waiting. */
  get wait(): Wait | undefined {
    return WAITS[this.#state];
  }

  get isInBacklog(): boolean {
    return this.wait?.keeper === "backlog";
  }

  /** True if a requeue would lose what only this worker knows: local retries or a final failure. */
  get hasUnsaved(): boolean {
    return this.keptAttempts > 0 || this.finalFailure !== undefined;
  }

  /** True while the delivery is `running`, or is waiting for a write that follows its handler. */
  get isAtWork(): boolean {
    return this.#state === "running" || this.wait?.keeper === "slots";
  }

  /** When the latest handler started, by `Clock.elapsed`. It is 0 before the first run. */
  get startedAtMs(): number {
    return this.run?.startedAtMs ?? 0;
  }

  /** When the latest handler started or last reported new progress. */
  get lastActivityAtMs(): number {
    return Math.max(this.startedAtMs, this.run?.progressAtMs ?? 0);
  }

  eventFields(): EventSubject {
    const { urn, messageId, reconciled, neverSettled } = this.message;
    return {
      queue: this.delivery.queue,
      urn,
      messageId,
      // `reconciled` is the number of earlier deliveries. `neverSettled` means that the message is
      // blamed for crashing workers. It then runs no handler, so this delivery adds no attempt.
      attempt: Math.min(reconciled + (neverSettled ? 0 : 1), Number.MAX_SAFE_INTEGER),
    };
  }
}

export type SettleCause = Exclude<Outcome["kind"], "neverSettled">;
