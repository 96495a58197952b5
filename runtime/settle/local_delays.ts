/**
 * Holds settlements back in the worker, for a _local delay_. There are two kinds:
 *
 * - The broker cannot delay a retry or a requeue, so the delivery waits here before it is settled.
 * - A full queue has rejected the _copy_ that replaces the message for its next run. The delivery
 *   waits here, and `full_queue.ts` plans what follows.
 *
 * A worker that is shutting down has no time for either. It ends them early, and begins no new
 * ones.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import { decideDelivery } from "./decide_delivery.ts";
import { type QueueFullPlan, withRestOfDelay } from "./full_queue.ts";
import type { Reporter } from "./reporter.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { SendQueue } from "./send_queue.ts";

/** A requeue that uses no attempt. After a deferral, it is reported as a release. */
export const UNCOUNTED_REQUEUE: Settlement = { kind: "return", unstarted: true };

/** A stop skips at most this much of the default backoff. The first default wait is no longer. */
const MAX_SKIPPED_WAIT_MS = 1_000;

/**
 * A stop settles the delayed deliveries in slices with this many bytes of bodies. Each settlement
 * may hold several copies of its body until the broker answers.
 */
const STOP_SLICE_BYTES = 2 ** 20;

/** After this time, a stop settles all the rest together, so that a slow broker cannot prolong it. */
const MAX_SLICING_MS = 2_000;

interface HeldSettlement {
  readonly settlement: Settlement;
  readonly cause: SettleCause;
}

/** A wait before a settlement. The default backoff is one that the user has not asked for. */
export interface TimedDelay extends HeldSettlement {
  readonly kind: "requested" | "defaultBackoff";
  readonly delayMs: number;
}

interface QueueFullWait extends HeldSettlement {
  readonly kind: "queueFull";
  /** How long to wait, and what to do then. */
  readonly plan: QueueFullPlan;
}

/** A delay in progress. It began at `sinceMs`, by `Clock.elapsed`. */
type LocalDelay = (TimedDelay | QueueFullWait) & { readonly sinceMs: number };

/** Runs a retry or a release in this worker, without telling the broker. */
type RunNextAttempt = (active: ActiveDelivery, settlement: Settlement) => void;

export class LocalDelays {
  readonly #delays: Map<ActiveDelivery, LocalDelay> = new Map();
  #isShuttingDown = false;
  /** When the worker started, by `Clock.elapsed`. */
  readonly #startedAtMs: number;
  readonly #env: DeliveryEnvironment;
  readonly #reporter: Reporter;
  readonly #sendQueue: SendQueue;
  readonly #runNextAttempt: RunNextAttempt;

  constructor(
    env: DeliveryEnvironment,
    reporter: Reporter,
    sendQueue: SendQueue,
    runNextAttempt: RunNextAttempt,
  ) {
    this.#env = env;
    this.#reporter = reporter;
    this.#sendQueue = sendQueue;
    this.#runNextAttempt = runNextAttempt;
    this.#startedAtMs = env.clock.elapsed();
  }

  /** True once the worker is shutting down. The caller must then not `start` a delay. */
  get isShuttingDown(): boolean {
    return this.#isShuttingDown;
  }

  start(active: ActiveDelivery, delay: TimedDelay | QueueFullWait): void {
    if (delay.settlement.kind === "retry" || delay.settlement.kind === "release") {
      active.forgetError();
    }
    const sinceMs = this.#env.clock.elapsed();
    const onDue = (): void => this.#end(active, false);
    if (delay.kind === "queueFull") active.waitUntil("awaitingRoom", delay.plan.wakeAtMs, onDue);
    else active.waitUntil("delayedLocally", sinceMs + delay.delayMs, onDue);
    this.#delays.set(active, { ...delay, sinceMs });
  }

  forget(active: ActiveDelivery): void {
    if (this.#delays.size > 0) this.#delays.delete(active);
  }

  /**
   * Begins or continues the shutdown, by ending a slice of the delays. In-place retries go on until
   * the worker requeues them, so that `consume` finishes the attempts that it has begun.
   */
  endNextSlice(): void {
    this.#shutDown(STOP_SLICE_BYTES);
  }

  /** Like `endNextSlice`, but ends all the remaining delays. */
  endAll(): void {
    this.#shutDown(Infinity);
  }

  /** Allows no new delays, and settles nothing, because the worker has ended. */
  close(): void {
    this.#isShuttingDown = true;
  }

  #shutDown(maxBytes: number): void {
    if (!this.#isShuttingDown && this.#delays.size > 0) {
      this.#env.deadlines.add(MAX_SLICING_MS, () => this.endAll());
    }
    this.#isShuttingDown = true;
    let bytes = 0;
    for (const active of this.#delays.keys()) {
      this.#end(active, true);
      bytes += active.delivery.body.length;
      if (bytes >= maxBytes) return;
    }
  }

  /** Resumes a delayed delivery, when its time has come or a shutdown cuts the delay short. */
  #end(active: ActiveDelivery, isCutShort: boolean): void {
    const delay = this.#delays.get(active);
    if (delay === undefined) return;
    this.#delays.delete(active);
    if (delay.kind === "queueFull") return this.#endQueueFullWait(active, delay, isCutShort);
    const { settlement, cause, delayMs, sinceMs } = delay;
    active.waitedMs = isCutShort ? this.#env.clock.elapsed() - sinceMs : delayMs;
    if (isCutShort) this.settleEarly(active, delay, delayMs - active.waitedMs);
    else this.#sendQueue.add(active, settlement, cause);
  }

  /**
   * Settles a delivery whose local delay a stop has ended `remainingMs` too soon.
   *
   * A delay that the user has set is cut short. But the default backoff is what outlasts an outage,
   * and skipping it would let a deploy spend the last attempt at once. So the message is requeued
   * unchanged, and the next worker repeats the attempt and its wait.
   *
   * Workers that never live as long as the wait would repeat the attempt forever. So this worker
   * must have run for `remainingMs` before the message arrived, which the next worker will not have
   * if it has just started.
   */
  settleEarly(active: ActiveDelivery, delay: TimedDelay, remainingMs: number): void {
    const { settlement, cause, delayMs } = delay;
    const isDefaultWait = delay.kind === "defaultBackoff";
    if (!isDefaultWait) this.#reporter.delayCutByStop(delayMs, settlement, active);
    const repeatsAttempt = isDefaultWait && remainingMs > MAX_SKIPPED_WAIT_MS &&
      active.arrivedAtMs - this.#startedAtMs >= remainingMs;
    if (!repeatsAttempt) return this.#sendQueue.add(active, settlement, cause);
    const { settlement: requeue } = decideDelivery(active, { kind: "shutdown" }, this.#env);
    // Pulsar takes the message back when the subscription closes. With "shutdown", that would warn.
    if (requeue.kind === "leave") return this.#sendQueue.add(active, requeue, "surplus");
    // Service Bus would count a plain requeue as an attempt. Redis needs the plain one, because it
    // puts an `unstarted` message at the head of the queue, before the healthy ones.
    const countsRequeues = this.#env.choices.atStop === "run";
    this.#sendQueue.add(active, countsRequeues ? UNCOUNTED_REQUEUE : requeue, "shutdown");
  }

  /** Tries the copy again, requeues the original, or runs the handler, as `plan.next` says. */
  #endQueueFullWait(
    active: ActiveDelivery,
    delay: LocalDelay & QueueFullWait,
    isCutShort: boolean,
  ): void {
    const { settlement, cause, plan, sinceMs } = delay;
    const nowMs = this.#env.clock.elapsed();
    active.waitedMs += nowMs - sinceMs;
    // At shutdown the copy gets one more try, because requeueing the original would lose the raised
    // attempt count and the rest of the delay.
    if (isCutShort || plan.next === "copy") {
      return this.#sendQueue.add(active, withRestOfDelay(settlement, plan.dueAtMs - nowMs), cause);
    }
    // The broker limits how long a message may stay unacknowledged, and that time is nearly over.
    if (plan.next === "requeue") {
      this.#sendQueue.add(active, { kind: "return" }, "writeFailed");
      return this.#reporter.warnOfNoRoomForRetry(active);
    }
    this.#runNextAttempt(active, settlement);
  }
}
