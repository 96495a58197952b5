/**
 * A delivery with the worker's state around it, from receive until it is settled or lost.
 *
 * ```text
 * State               Moves to
 * arrived             ready
 * ready               running, queued, rateLimited
 * queued              ready
 * rateLimited         ready
 * running             finishing, awaitingDependency, awaitingStore, awaitingClaim, ready
 * finishing           awaitingWrite, awaitingDependency, awaitingStore, awaitingClaim, ready
 * awaitingWrite       awaitingDependency, awaitingStore, awaitingClaim, ready
 * awaitingDependency  ready
 * awaitingStore       ready
 * awaitingClaim       ready
 * awaitingGate        ready
 * deciding            settling, delayedLocally, awaitingRoom, awaitingGate, running (its hook)
 * delayedLocally      settling
 * awaitingRoom        settling, ready
 * settling            settling, deciding (after a failed write)
 * gone
 * ```
 *
 * Every state above `deciding` also moves to `deciding`, and every state to `gone`.
 * A delivery is `running` in its plugins, handler or hook, `deciding` with its outcome, `settling` until the broker
 * answers, and `gone` when it is settled, lost or given up. The other states are waits, which `waits.ts` explains.
 *
 * @module
 */

import type { BatchRoute } from "../api/batch_handler.ts";
import type { Outcome } from "./decide.ts";
import type { EventSubject } from "../api/events.ts";
import { type Examination, type MessageFacts, UNREAD } from "./examine.ts";
import type { HandlerRoute } from "../api/router.ts";
import type { LeaseKeeper } from "./lease.ts";
import type { Suspicion } from "../isolation/verdict.ts";
import type { Run } from "./run.ts";
import { type ChargePoint, type Tally, type Wait, WAITS, type WaitState } from "./waits.ts";
import type { Delivery, Subscription } from "../../transports/kit/transport.ts";

/** State of a delivery in the worker. The table at the top of this file explains each. */
export type ActiveDeliveryState =
  | "arrived"
  | WaitState
  | "running"
  | "deciding"
  | "settling"
  | "gone";

/** What decides when a delivery may start. It is read from the message at its arrival. */
export interface Placement {
  /** Its key for the option `concurrency`. */
  readonly key?: string | undefined;
  /** True when a function of the user has taken that key. */
  readonly hasComputedKey?: boolean;
  /** Its key for each rate limit. Absent where no limit applies: none is set, or no handler will run. */
  readonly limitKeys?: readonly (string | undefined)[];
  /** Warns if the decryption of its data changes one of its keys. */
  readonly checkKeys?: ((encrypted: unknown, decrypted: unknown) => void) | undefined;
  /** True for a job, whose run may end at once because it was cancelled. */
  readonly mayBeCancelled?: boolean;
  /** Its batch handler. */
  readonly batchRoute?: BatchRoute | undefined;
  /** Set when it must run alone. It then joins no batch. */
  readonly suspect?: Suspicion | undefined;
}

/** A failure that ends its message, and the handler whose hook must hear of it. */
export interface FinalFailure {
  readonly outcome: Extract<Outcome, { kind: "failed" | "neverSettled" }>;
  readonly route: HandlerRoute;
}

const UNPLACED: Placement = {};

/** A delivery that the worker is responsible for. The headings say which parts write its fields. */
export class ActiveDelivery {
  readonly delivery: Delivery;
  /** The subscription that delivered it and settles it. */
  readonly subscription: Subscription;
  /** Its number among the deliveries of its worker, in the order of arrival. */
  readonly arrival: number;
  /** The time of its arrival, in milliseconds of `Clock.elapsed`. */
  readonly arrivedAtMs: number;

  // Written by the DeliveryManager and its HandlerSlots, with their Reruns.
  /** Keeps the lease; absent without one, and for a delivery that comes after the end of its worker. */
  lease: LeaseKeeper | undefined;
  /** True when the lease was lost, even if too late to stop a settle. */
  lost = false;
  /** The facts of the message, once it was examined. */
  message: MessageFacts = UNREAD;
  /** The result of an examination at its arrival, until its handler starts. */
  examined: Examination | undefined;
  placement: Placement = UNPLACED;
  /** Set once the message has failed for good. Its further runs are calls of `onFinalFailure`. */
  finalFailure: FinalFailure | undefined;
  /** Its last outcome. */
  outcome: Outcome | undefined;
  /** Its present run, or else its last one. */
  run: Run | undefined;
  /** The number of runs that met a 429 or were a failed probe. */
  turnedAway = 0;
  /** The number of runs that ended with a `RerunError`. */
  rerunCount = 0;

  // Written by the Backlog. RateLimits may also postpone `chargePoint`, and HandlerSlots resets it.
  /** When its next run is charged to the rate limits. It is `atStart` again after the charge. */
  chargePoint: ChargePoint = "atStart";
  /** The batch in which it waits. */
  batch: object | undefined;

  // Written by the Settler.
  /** True once the jobs of the client have heard of its end. */
  isEndTold = false;
  /** The local delay that has passed, in milliseconds. */
  waitedMs = 0;
  /** The count that a copy would have carried, if the broker had had room for it; else 0. */
  keptAttempts = 0;

  #state: ActiveDeliveryState = "arrived";
  readonly #tally: Tally;

  constructor(
    delivery: Delivery,
    subscription: Subscription,
    arrival: number,
    arrivedAtMs: number,
    tally: Tally,
  ) {
    this.#tally = tally;
    this.delivery = delivery;
    this.subscription = subscription;
    this.arrival = arrival;
    this.arrivedAtMs = arrivedAtMs;
  }

  get state(): ActiveDeliveryState {
    return this.#state;
  }

  /** Makes a move of the table. The simulation checks each move against it. */
  moveTo(state: ActiveDeliveryState): void {
    this.#count(-1);
    this.#state = state;
    this.#count(1);
  }

  #count(sign: 1 | -1): void {
    const { wait } = this;
    if (wait === undefined) return;
    const taken = this.#tally[wait.takes];
    taken.count += sign;
    taken.bytes += sign * this.delivery.body.length;
  }

  /** Prepares the next attempt of a delivery that stays in the worker, after so many earlier ones. */
  prepareLocalRetry(attempts: number): void {
    this.keptAttempts = attempts;
    this.turnedAway = 0;
    this.rerunCount = 0;
    this.setMessage(this.message);
  }

  /** Takes the facts of an examination, which knows only the count that came. */
  setMessage(message: MessageFacts): void {
    const reconciled = this.keptAttempts;
    this.message = reconciled > message.reconciled ? { ...message, reconciled } : message;
  }

  /** The row of its state in the table of waits, if it waits. */
  get wait(): Wait | undefined {
    return WAITS[this.#state];
  }

  get isInBacklog(): boolean {
    return this.wait?.keeper === "backlog";
  }

  /** True when a requeue would lose what only this worker knows: attempts without a copy, or a final failure. */
  get hasUnsaved(): boolean {
    return this.keptAttempts > 0 || this.finalFailure !== undefined;
  }

  /** True from the start of a run until it has an outcome or must wait. */
  get isAtWork(): boolean {
    return this.#state === "running" || this.wait?.keeper === "slots";
  }

  /** The start of its last handler, in milliseconds of `Clock.elapsed`. */
  get startedAtMs(): number {
    return this.run?.startedAtMs ?? 0;
  }

  /** When its last handler started or last reported new progress. */
  get lastActivityAtMs(): number {
    return Math.max(this.startedAtMs, this.run?.progressAtMs ?? 0);
  }

  /** The part of an event that names this message. */
  eventFields(): EventSubject {
    const { urn, messageId, reconciled, neverSettled } = this.message;
    return {
      queue: this.delivery.queue,
      urn,
      messageId,
      attempt: Math.min(reconciled + (neverSettled ? 0 : 1), Number.MAX_SAFE_INTEGER),
    };
  }
}

/** The reason of a settlement. */
export type SettleCause = Exclude<Outcome["kind"], "neverSettled">;
