/**
 * A delivery with the worker's state around it, from receive until it is settled or lost.
 *
 * ```text
 * State               The delivery                              Moves to
 * arrived             is admitted                               ready
 * ready               waits for a slot, its batch or a store    running, queued, rateLimited
 * queued              waits behind one of its unit or key       ready
 * rateLimited         waits for its turn under a rate limit     ready
 * running             is in its plug-ins, handler or hook       awaitingDependency
 * awaitingDependency  waits for a failed dependency or a claim  ready
 * awaitingGate        met a 429, or has failed as a probe       ready
 * deciding            has its outcome                           settling, delayedLocally, awaitingGate, running (its hook)
 * delayedLocally      waits in the worker before its settle     settling, ready (its copy found no room)
 * settling            waits for the answer of the broker        settling, deciding (after a failed write)
 * gone                is settled, lost or given up
 * ```
 *
 * Every state above `deciding` also moves to `deciding`, and every state to `gone`.
 *
 * @module
 */

import type { BatchCall } from "./batch_call.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { Outcome } from "./decide.ts";
import type { EventSubject } from "../api/events.ts";
import { type Examination, type MessageFacts, UNREAD } from "./examine.ts";
import type { HandlerRoute } from "../api/router.ts";
import type { LeaseKeeper } from "./lease.ts";
import type { Suspicion } from "../isolation/verdict.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Delivery, Subscription } from "../../transports/kit/transport.ts";

/** State of a delivery in the worker. The table at the top of this file explains each. */
export type ActiveDeliveryState =
  | "arrived"
  | "ready"
  | "queued"
  | "rateLimited"
  | "running"
  | "awaitingDependency"
  | "awaitingGate"
  | "deciding"
  | "delayedLocally"
  | "settling"
  | "gone";

/** What decides when a delivery may start. It is read from the message at its arrival. */
export interface Placement {
  /** Its key for the option `concurrency`. */
  readonly key?: string | undefined;
  /** True when a function of the user has taken that key. */
  readonly keyIsTaken?: boolean;
  /** Its key for each rate limit. Absent where no limit applies: none is set, or no handler will run. */
  readonly limitKeys?: readonly (string | undefined)[];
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

/** The abort of one run. It makes its signal on first use, because most handlers never ask and a signal is costly. */
export class RunAbort {
  #controller: AbortController | undefined;
  #waits: ((reason: Error) => void)[] | undefined;
  /** The reason of the first abort. */
  reason: Error | undefined;

  /** The handler's signal. */
  signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.reason) this.#controller.abort(this.reason);
    }
    return this.#controller.signal;
  }

  /** Waits for work, or rejects at the abort. It spares the cost of a signal and its listener. */
  race<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      work.then(resolve, reject);
      if (this.reason) reject(this.reason);
      else (this.#waits ??= []).push(reject);
    });
  }

  abort(reason: Error): void {
    this.reason ??= reason;
    for (const end of this.#waits ?? []) end(this.reason);
    this.#controller?.abort(this.reason);
  }
}

/** A delivery that the worker is responsible for. Each field has one writer, which its heading names. */
export class ActiveDelivery {
  readonly delivery: Delivery;
  /** The subscription that delivered it and settles it. */
  readonly subscription: Subscription;
  /** Its number among the deliveries of its worker, in the order of arrival. */
  readonly arrival: number;
  /** The time of its arrival, in milliseconds of `Clock.elapsed`. */
  readonly arrivedAtMs: number;

  // Written by the DeliveryManager and its HandlerSlots.
  /** Keeps the lease; absent without one, and for a delivery that comes after the end of its worker. */
  lease: LeaseKeeper | undefined;
  /** True when the lease was lost, even if too late to stop a settle. */
  lost = false;
  /** True for the tick of a schedule that is acknowledged without a run. */
  isSkipped = false;
  /** The facts of the message, once it was examined. */
  message: MessageFacts = UNREAD;
  /** The result of an examination at its arrival, until its handler starts. */
  examined: Examination | undefined;
  placement: Placement = UNPLACED;
  /** Set once the message has failed for good. Its further runs are calls of `onFinalFailure`. */
  finalFailure: FinalFailure | undefined;
  /** The call of a batch handler in which it runs. */
  call: BatchCall | undefined;
  /** The number of times that its handler has started. */
  runs = 0;
  /** True when its next run does not count under a rate limit, because an earlier one did and reached no handler. */
  isPrepaid = false;
  /** True when its present run has left its slot, and only waits for a last write. */
  isFinishing = false;
  /** True when its present run has passed the plug-ins and the schema. */
  reachedHandler = false;
  /** The number of runs that met a 429 or were a failed probe. */
  turnedAway = 0;
  /** Start of the handler, in milliseconds of `Clock.elapsed`. */
  startedAtMs = 0;
  /** The time-out of the handler, while that runs. */
  timeout: Deadline | undefined;

  // Written by the Backlog.
  /** The batch in which it waits. */
  batch: object | undefined;

  // Written by the Settler.
  /** The local delay that has passed, in milliseconds. */
  waitedMs = 0;
  /** The count that a copy would have carried, if the broker had had room for it; else 0. */
  keptAttempts = 0;

  #state: ActiveDeliveryState = "arrived";
  /** The abort of its present run. */
  runAbort: RunAbort = new RunAbort();

  constructor(
    delivery: Delivery,
    subscription: Subscription,
    arrival: number,
    arrivedAtMs: number,
  ) {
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
    this.#state = state;
    // A probe that has timed out runs again, and its earlier run stays aborted.
    if (state === "running" && this.aborted) this.runAbort = new RunAbort();
  }

  /** Prepares the next attempt of a delivery that stays in the worker, after so many earlier ones. */
  keepAttempts(attempts: number): void {
    this.keptAttempts = attempts;
    this.turnedAway = 0;
    this.learn(this.message);
  }

  /** Takes the facts of an examination, which knows only the count that came. */
  learn(message: MessageFacts): void {
    const reconciled = this.keptAttempts;
    this.message = reconciled > message.reconciled ? { ...message, reconciled } : message;
  }

  /** True while it is in the backlog. */
  get waits(): boolean {
    const state = this.#state;
    return state === "ready" || state === "queued" || state === "rateLimited" ||
      state === "awaitingGate";
  }

  /** The reason for which its present run was aborted. */
  get aborted(): Error | undefined {
    return this.runAbort.reason;
  }

  /** Aborts the handler's signal. */
  abort(reason: Error): void {
    this.runAbort.abort(reason);
  }

  /** True when it must not run before another delivery, which has its ordering unit or its key. */
  follows(other: ActiveDelivery): boolean {
    const { placement: { key }, delivery: { orderingUnit } } = this;
    return other.arrival < this.arrival && (key !== undefined && key === other.placement.key ||
      orderingUnit !== undefined && orderingUnit === other.delivery.orderingUnit);
  }

  /** The part of an event that names this message. */
  subject(): EventSubject {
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
