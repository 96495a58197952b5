/**
 * Carries out the _settlement_ that `decide.ts` has chosen for a delivery, such as an
 * acknowledgement, a retry or a dead letter.
 *
 * 1. `schedule` takes the decision. Where the broker cannot delay a retry, the delivery first waits
 *    in the worker: a _local delay_. Where it cannot retry at all, the next attempt runs _in place_.
 * 2. The settlement is queued until the worker calls `send`, which passes it to the transport.
 * 3. Each answer arrives at `settleAnswered` or `settleFailed`.
 *
 * Some settlements need a _write_: the transport publishes a dead letter, or a _copy_ of the
 * message for its next run, before it acknowledges the original. If the write fails, the worker
 * still has the original, and handles the first of these cases that applies:
 *
 * - The write went to the _companion_, an optional store that delays messages for the broker. The
 *   broker's own retry replaces it.
 * - The broker refused the copy's delay. A local delay replaces it, followed by an undelayed copy.
 * - The write was too large. A smaller dead letter replaces it.
 * - The queue is full. The worker keeps the delivery, and runs the next attempt itself.
 * - Otherwise the broker's policy decides: repeat the write, or requeue the original.
 *
 * The settlements `release` and `return` both requeue a message unchanged; the broker can delay
 * only a release. A _lease_ is the time for which the broker reserves a message for this worker.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { asError, codeOf } from "../../core/thrown.ts";
import { refusalOf } from "../../transports/kit/refusal_kinds.ts";
import { isFullError, isTooLargeError } from "../../transports/kit/rules.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Settlement, SettleResult } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Decision } from "../delivery/decision.ts";
import { notifyFailureListener } from "../delivery/final_failure.ts";
import { BlockedWrites } from "./blocked_writes.ts";
import { decideDelivery, decideFallback } from "./decide_delivery.ts";
import {
  MIN_DEFERRAL_WAIT_MS,
  planForFullQueue,
  type QueueFullPlan,
  withRestOfDelay,
} from "./full_queue.ts";
import type { Reporter } from "./reporter.ts";
import { ReturnLoops } from "./return_loops.ts";
import { type PendingSettlement, settleBatch, type SettleListener } from "./settle_batch.ts";
import { smallerSettlement, tooLargeText } from "./too_large.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** A requeue that uses no attempt. After a deferral, it is reported as a release. */
const UNCOUNTED_REQUEUE: Settlement = { kind: "return", unstarted: true };

/** A stop skips at most this much of the default backoff. The first default wait is no longer. */
const MAX_SKIPPED_WAIT_MS = 1_000;

/**
 * A stop settles the delayed deliveries in slices with this many bytes of bodies. Each settlement
 * may hold several copies of its body until the broker answers.
 */
const STOP_SLICE_BYTES = 2 ** 20;

/** After this time, a stop settles all the rest together, so that a slow broker cannot prolong it. */
const MAX_SLICING_MS = 2_000;

/** The delivery manager, as its settler sees it. */
export interface SettlerOwner {
  /** `free` is the number of messages that the worker may receive now. */
  readonly window: { readonly free: number };
  /** True when each answer to a settle must wake the worker. */
  readonly watchesSettles: boolean;
  /** Removes a delivery from the worker, because it is settled, lost or given up. */
  leave(active: ActiveDelivery): void;
  /** Takes a delivery back for its next run. */
  runAgain(active: ActiveDelivery): void;
  /** Reports that a delivery waits here for the default backoff, before the broker retries it. */
  beginDefaultWait(active: ActiveDelivery): void;
}

/** A settlement that is to wait in the worker. */
interface PlannedDelay {
  readonly settlement: Settlement;
  readonly cause: SettleCause;
  readonly delayMs: number;
  /** Set when a full queue has rejected the copy: how long to wait, and what to do then. */
  readonly queueFullPlan?: QueueFullPlan;
  /** True for the default backoff, which the user has not asked for. See `#settleEarly`. */
  readonly isDefaultWait?: boolean;
}

/** A settlement that is waiting in the worker. */
interface LocalDelay extends PlannedDelay {
  /** When the delay began, by `Clock.elapsed`. */
  readonly sinceMs: number;
}

interface WriteFailures {
  readonly failures: number;
  /** The time of the first failure, by `Clock.elapsed`. */
  readonly sinceMs: number;
  /** The latest error. Undefined if the transport has only declined the write as a precaution. */
  readonly error: Error | undefined;
  readonly isDeadLetter: boolean;
}

export class Settler implements SettleListener {
  /** The number of unanswered settlements, sent or not, excluding those in a local delay. */
  pendingCount = 0;
  /** True once the worker is shutting down, and so has no time for local delays. */
  isShuttingDown = false;
  readonly #env: DeliveryEnvironment;
  readonly #reporter: Reporter;
  readonly #owner: SettlerOwner;
  /** When the worker started, by `Clock.elapsed`. */
  readonly #startedAtMs: number;
  readonly #localDelays: Map<ActiveDelivery, LocalDelay> = new Map();
  readonly #writeFailureHistory: Map<ActiveDelivery, WriteFailures> = new Map();
  /** Tracks failing messages that are requeued without using an attempt, and may loop forever. */
  readonly loops: ReturnLoops;
  /** The deliveries whose write is overdue or has failed. */
  readonly blockedWrites: BlockedWrites;
  /** The settlements for the next `send`, in the order in which they became ready. */
  #unsentSettlements: PendingSettlement[] = [];
  /**
   * Dead letters and drops that wait for the _failure listener_ (`ClientInternals.beforeEnd`). The
   * jobs feature uses it to store the status "failed" for a tracked message before it is gone.
   */
  readonly #awaitingFailureListener: Set<PendingSettlement> = new Set();

  constructor(env: DeliveryEnvironment, reporter: Reporter, owner: SettlerOwner) {
    this.#env = env;
    this.#reporter = reporter;
    this.#owner = owner;
    this.#startedAtMs = env.clock.elapsed();
    this.blockedWrites = new BlockedWrites(env);
    this.loops = new ReturnLoops(env.clock);
  }

  get unsent(): number {
    return this.#unsentSettlements.length;
  }

  /**
   * The error of a failed write that makes the worker unready. A refused dead letter counts only
   * once it keeps the worker from receiving, because a restart would not grant a missing right.
   */
  get writeError(): Error | undefined {
    return [...this.#writeFailureHistory.values()]
      .findLast(({ error, isDeadLetter }) => error && (!isDeadLetter || this.full))?.error;
  }

  /** True when so many writes are blocked that nothing more may be received. */
  get full(): boolean {
    return this.blockedWrites.full;
  }

  /**
   * Begins or continues the shutdown: ends local delays, and allows no new ones. In-place retries go
   * on until the worker requeues them, so that `consume` finishes the attempts that it has begun.
   *
   * @param maxBytes The size of this slice. `send` ends the next one when all have been answered.
   */
  endLocalDelays(maxBytes: number = STOP_SLICE_BYTES): void {
    if (!this.isShuttingDown && this.#localDelays.size > 0) {
      this.#env.deadlines.add(MAX_SLICING_MS, () => this.endLocalDelays(Infinity));
    }
    this.isShuttingDown = true;
    let bytes = 0;
    for (const active of this.#localDelays.keys()) {
      this.#endLocalDelay(active, true);
      bytes += active.delivery.body.length;
      if (bytes >= maxBytes) return;
    }
  }

  /**
   * Requeues a delivery that arrived after its worker stopped, unless the transport has reported it
   * as lost (`lostError`) or its lease has ended.
   */
  requeueLate(active: ActiveDelivery, lostError: Error | undefined): void {
    const { delivery, subscription } = active;
    if (lostError || (delivery.leaseUntilMs ?? Infinity) <= this.#env.clock.now()) {
      return this.#reporter.leaseLost(active, lostError);
    }
    const { settlement } = decideDelivery(active, { kind: "shutdown", unstarted: true }, this.#env);
    callAsPromise(() => subscription.settle([{ delivery, settlement }])[0]!).then(
      (answer) => this.#reporter.answered(active, settlement, "shutdown", answer),
      (error) => this.#reporter.settleFailed(active, error),
    );
  }

  forget(active: ActiveDelivery): void {
    if (this.#writeFailureHistory.size > 0) this.#writeFailureHistory.delete(active);
    this.blockedWrites.forget(active);
    if (this.#localDelays.size > 0) this.#localDelays.delete(active);
  }

  /** Carries out a decision with the next `send`, or after the decision's local delay. */
  schedule(active: ActiveDelivery, decision: Decision, cause: SettleCause): void {
    if (decision.isInPlace) return this.#retryInPlace(active, decision, cause);
    const { settlement, localDelayMs, isDefaultWait = false } = decision;
    if (localDelayMs <= 0) return this.#beginSettling(active, settlement, cause);
    const delay = { settlement, cause, delayMs: localDelayMs, isDefaultWait };
    if (this.isShuttingDown) return this.#settleEarly(active, delay, localDelayMs);
    this.#startLocalDelay(active, delay);
    if (isDefaultWait) this.#owner.beginDefaultWait(active);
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
  #settleEarly(active: ActiveDelivery, delay: PlannedDelay, remainingMs: number): void {
    const { settlement, cause, delayMs, isDefaultWait } = delay;
    if (!isDefaultWait) this.#reporter.delayCutByStop(delayMs, settlement, active);
    const repeatsAttempt = isDefaultWait && remainingMs > MAX_SKIPPED_WAIT_MS &&
      active.arrivedAtMs - this.#startedAtMs >= remainingMs;
    if (!repeatsAttempt) return this.#beginSettling(active, settlement, cause);
    const { settlement: requeue } = decideDelivery(active, { kind: "shutdown" }, this.#env);
    // Pulsar takes the message back when the subscription closes. With "shutdown", that would warn.
    if (requeue.kind === "leave") return this.#beginSettling(active, requeue, "surplus");
    // Service Bus would count a plain requeue as an attempt. Redis needs the plain one, because it
    // puts an `unstarted` message at the head of the queue, before the healthy ones.
    const countsRequeues = this.#env.choices.atStop === "run";
    this.#beginSettling(active, countsRequeues ? UNCOUNTED_REQUEUE : requeue, "shutdown");
  }

  /**
   * Runs the next attempt in this worker, on a broker that cannot retry: Kafka without retry tiers.
   * The delivery stays unsettled, so later messages of its partition wait and keep their order.
   *
   * The broker knows nothing of these attempts. A stop, a pause or a rebalance requeues the delivery
   * (see `awaitingRetry` in `waits.ts`), and its next worker counts from the start.
   */
  #retryInPlace(active: ActiveDelivery, decision: Decision, cause: SettleCause): void {
    const { settlement } = decision;
    const isDeferral = cause === "deferred";
    // A deferral uses no attempt, so it needs a minimum wait, and may repeat forever. `consume` must
    // return, so it requeues the message, whose next delivery counts towards `maxMessages`.
    const localDelayMs = decision.localDelayMs || (isDeferral ? MIN_DEFERRAL_WAIT_MS : 0);
    if (isDeferral && this.#env.mode.endsWithQueue) {
      return this.schedule(active, { settlement: UNCOUNTED_REQUEUE, localDelayMs }, cause);
    }
    active.forgetError();
    const runAgain = (): void => {
      // The message blocks its partition as a requeued one would, which may become a stall.
      this.loops.settled(active.message.messageId, { kind: "return" }, cause);
      active.waitedMs += localDelayMs;
      this.#runNextAttempt(active, settlement);
    };
    // A timer of 0 would never fire on a fake clock that nobody advances.
    if (localDelayMs <= 0) {
      active.moveTo("awaitingRetry");
      return runAgain();
    }
    active.waitUntil("awaitingRetry", this.#env.clock.elapsed() + localDelayMs, runAgain);
    // A worker that is stopping or paused requeues the delivery in its next pass.
    this.#env.wake();
  }

  #startLocalDelay(active: ActiveDelivery, delay: PlannedDelay): void {
    if (delay.settlement.kind === "retry" || delay.settlement.kind === "release") {
      active.forgetError();
    }
    const sinceMs = this.#env.clock.elapsed();
    const endsAtMs = delay.queueFullPlan?.wakeAtMs ?? sinceMs + delay.delayMs;
    const state = delay.queueFullPlan ? "awaitingRoom" : "delayedLocally";
    active.waitUntil(state, endsAtMs, () => this.#endLocalDelay(active, false));
    this.#localDelays.set(active, { ...delay, sinceMs });
  }

  /** Resumes a delayed delivery, when its time has come or a shutdown cuts the delay short. */
  #endLocalDelay(active: ActiveDelivery, isCutShort: boolean): void {
    const delay = this.#localDelays.get(active);
    if (delay === undefined) return;
    const { settlement, cause, delayMs, sinceMs } = delay;
    this.#localDelays.delete(active);
    if (delay.queueFullPlan) {
      return this.#endQueueFullWait(active, delay, delay.queueFullPlan, isCutShort);
    }
    active.waitedMs = isCutShort ? this.#env.clock.elapsed() - sinceMs : delayMs;
    if (isCutShort) this.#settleEarly(active, delay, delayMs - active.waitedMs);
    else this.#beginSettling(active, settlement, cause);
  }

  /**
   * Keeps a delivery whose copy a full queue has rejected. It counts as a blocked write until it
   * leaves the worker, which bounds the number of such deliveries.
   */
  #keepAfterQueueFull(
    { active, settlement, cause }: PendingSettlement,
    queueFullPlan: QueueFullPlan,
  ): void {
    this.#writeFailureHistory.delete(active);
    this.blockedWrites.add(active);
    this.#startLocalDelay(active, { settlement, cause, delayMs: 0, queueFullPlan });
    if (this.blockedWrites.full) this.#reporter.warnOfTooManyKeptRetries(active);
  }

  /** Tries the copy again, requeues the original, or runs the handler, as `plan.next` says. */
  #endQueueFullWait(
    active: ActiveDelivery,
    delay: LocalDelay,
    plan: QueueFullPlan,
    isCutShort: boolean,
  ): void {
    const { settlement, cause, sinceMs } = delay;
    const nowMs = this.#env.clock.elapsed();
    active.waitedMs += nowMs - sinceMs;
    // At shutdown the copy gets one more try, because requeueing the original would lose the raised
    // attempt count and the rest of the delay.
    if (isCutShort || plan.next === "copy") {
      return this.#beginSettling(active, withRestOfDelay(settlement, plan.dueAtMs - nowMs), cause);
    }
    // The broker limits how long a message may stay unacknowledged, and that time is nearly over.
    if (plan.next === "requeue") {
      this.#beginSettling(active, { kind: "return" }, "writeFailed");
      return this.#reporter.warnOfNoRoomForRetry(active);
    }
    this.#runNextAttempt(active, settlement);
  }

  /** Runs the retry or release `settlement` in this worker, without telling the broker. */
  #runNextAttempt(active: ActiveDelivery, settlement: Settlement): void {
    // The event describes the failed attempt, so read its details before the count changes.
    const eventFields = active.eventFields();
    const { waitedMs } = active;
    if (settlement.kind === "retry") active.prepareLocalRetry(settlement.attempts);
    active.waitedMs = 0;
    this.#owner.runAgain(active);
    this.#reporter.reportLocalRerun(eventFields, settlement, waitedMs);
  }

  /**
   * Adds a settlement to the next batch, after notifying the failure listener if necessary.
   *
   * @param tooLargeError The error of the write that this settlement replaces.
   */
  #beginSettling(
    active: ActiveDelivery,
    settlement: Settlement,
    cause: SettleCause,
    tooLargeError?: unknown,
  ): void {
    const dueAtMs = settlement.kind === "retry" || settlement.kind === "release"
      ? this.#env.clock.elapsed() + settlement.delayMs
      : undefined;
    active.moveTo("settling");
    this.pendingCount++;
    const pending = { active, delivery: active.delivery, settlement, cause, dueAtMs };
    const listenerDone = notifyFailureListener(active, settlement, this.#env, tooLargeError);
    if (listenerDone === undefined) return this.#enqueue(pending);
    this.#awaitingFailureListener.add(pending);
    void listenerDone.then(() => {
      const wasWaiting = this.#awaitingFailureListener.delete(pending);
      if (wasWaiting) this.#enqueue(pending);
    });
  }

  #enqueue(pending: PendingSettlement): void {
    this.blockedWrites.settleStarted(pending.active, pending.settlement);
    this.#unsentSettlements.push(pending);
    this.#env.wake();
  }

  /** Stops waiting for the failure listener, so that a shutdown can send those settlements. */
  stopAwaitingFailureListener(): void {
    for (const pending of this.#awaitingFailureListener) this.#enqueue(pending);
    this.#awaitingFailureListener.clear();
  }

  /** Passes the unsent settlements to the transport, in one batch for each subscription. */
  send(): void {
    if (this.isShuttingDown && this.pendingCount === 0) this.endLocalDelays();
    if (this.#unsentSettlements.length === 0) return;
    const unsent = this.#unsentSettlements;
    this.#unsentSettlements = [];
    const withLostLease = unsent.filter((pending) => this.#isTooLate(pending));
    const batch = withLostLease.length === 0
      ? unsent
      : unsent.filter((pending) => !withLostLease.includes(pending));
    for (const { active } of batch) active.lease?.stop();
    // After a pause, an earlier subscription may still have deliveries. Redis requeues each batch
    // at the head of the queue, so the oldest batch is sent last in order to be redelivered first.
    const firstSubscription = batch[0]?.active.subscription;
    const subscriptionBatches =
      batch.every(({ active }) => active.subscription === firstSubscription)
        ? [batch]
        : [...Map.groupBy(batch, ({ active }) => active.subscription).values()]
          .sort((a, b) => b[0]!.active.arrival - a[0]!.active.arrival);
    if (firstSubscription) {
      for (const subscriptionBatch of subscriptionBatches) {
        settleBatch(subscriptionBatch, this.#env.deadlines, this);
      }
    }
    // Once a lease has ended, another worker may have the message, and settling could affect that
    // worker's delivery. So these deliveries are reported as lost instead of settled.
    for (const { active } of withLostLease) {
      this.pendingCount--;
      this.blockedWrites.settleFinished(active);
      this.#owner.leave(active);
      this.#reporter.leaseLost(active);
    }
  }

  #isTooLate({ active, cause }: PendingSettlement): boolean {
    if (active.lost) return true;
    return active.lease?.over === true && !this.#mayAckLate(cause);
  }

  /**
   * A handler that blocks the event loop keeps its lease from being extended. Without a late
   * acknowledgement, such a message would succeed again and again.
   *
   * On Redis this works for up to a minute past the lease, unless a worker has taken the message
   * again, which with a `concurrency` above 1 can be this worker. A handler that awaits I/O after
   * blocking loses the lease, which counts as a crash. So does one with a user's middleware before
   * `idempotent`.
   */
  #mayAckLate(cause: SettleCause): boolean {
    return cause === "handled" && this.#env.transport.policy.acceptsLateAck === true;
  }

  /** Reports the transport's answer, and removes the delivery from the worker. */
  settleAnswered({ active, settlement, cause }: PendingSettlement, result: SettleResult): void {
    const roomBefore = this.#owner.window.free;
    this.pendingCount--;
    this.blockedWrites.settleFinished(active);
    this.loops.settled(active.message.messageId, settlement, cause);
    const isRefusedLateAck = result === "expired" && active.lease?.over && this.#mayAckLate(cause);
    if (isRefusedLateAck) this.#reporter.leaseLost(active);
    else this.#reporter.answered(active, settlement, cause, result);
    this.#owner.leave(active);
    if (this.#owner.watchesSettles || this.#owner.window.free > roomBefore) this.#env.wake();
  }

  /**
   * Handles a settle that was rejected or timed out. Only a failed write is recovered from; after
   * any other error, it is up to the broker to redeliver.
   */
  settleFailed(pending: PendingSettlement, error: unknown): void {
    const { active, cause } = pending;
    this.pendingCount--;
    this.blockedWrites.settleFinished(active);
    // With the cause "writeFailed", this settle was already the last resort after a failed write.
    if (codeOf(error) === "settle_write_failed" && cause !== "writeFailed") {
      const fallback = decideFallback(pending, error, this.#env);
      const isReplaced = !fallback && this.#trySmallerWrite(pending, error);
      if (!isReplaced) this.#recoverFromFailedWrite(pending, error, fallback);
      return;
    }
    this.#reporter.settleFailed(active, error);
    this.#owner.leave(active);
    this.#env.wake();
  }

  /** If the write was too large, replaces it with a smaller one. Returns true if replaced. */
  #trySmallerWrite({ active, settlement, cause }: PendingSettlement, error: unknown): boolean {
    if (!isTooLargeError(error) || active.lost || active.state === "gone") return false;
    // This copy replaces a refused dead letter, so going back to that letter would loop forever.
    const wasLetterRefused = this.#writeFailureHistory.get(active)?.isDeadLetter === true;
    if (wasLetterRefused && settlement.kind === "retry") return false;
    const { transport, options } = this.#env;
    const replacement = smallerSettlement(settlement, active.delivery, transport.policy, options);
    this.#reporter.warn("tooLarge", tooLargeText(error, replacement), active);
    if (replacement !== undefined) this.#beginSettling(active, replacement, cause, error);
    return replacement !== undefined;
  }

  /**
   * Chooses what follows a failed write. The original is still unacknowledged. Contract: G36.
   *
   * @param fallback The result of `decideFallback`. If it is set, the companion or the transport
   *   has reported the failure itself.
   */
  #recoverFromFailedWrite(pending: PendingSettlement, error: unknown, fallback?: Decision): void {
    const { active, settlement, cause } = pending;
    // A transport may decline a write as a precaution, when it expects the queue to fill up.
    const wasAttempted = refusalOf(error) !== "nearlyFull";
    if (fallback === undefined && wasAttempted) this.#reporter.writeFailed(active, error);
    if (active.lost || active.state === "gone") {
      this.#owner.leave(active);
      this.#reporter.leaseLost(active);
      return this.#env.wake();
    }
    // `send` stopped renewing the lease, but now the delivery stays in the worker.
    active.lease?.start();
    active.moveTo("deciding");
    if (fallback !== undefined) {
      // The delivery no longer waits for this write, so it must not count towards their limit.
      this.blockedWrites.forget(active);
      this.#writeFailureHistory.delete(active);
      if (fallback.requestedMs !== undefined) {
        this.#reporter.delayCutByLimit(fallback.requestedMs, active);
      }
      this.schedule(active, fallback, cause);
      return this.#env.wake();
    }
    const plan = this.isShuttingDown ? undefined : planForFullQueue(pending, error, this.#env);
    if (plan !== undefined) {
      this.#keepAfterQueueFull(pending, plan);
      return this.#env.wake();
    }
    // A worker that is shutting down cannot keep the retry until there is room. Warn that the
    // original is requeued without its new count and delay.
    if (this.isShuttingDown && isFullError(error) && settlement.kind === "retry") {
      this.#reporter.warnOfNoRoomForRetry(active);
    }
    const nowMs = this.#env.clock.elapsed();
    const earlier = this.#writeFailureHistory.get(active);
    const { failures = 0, sinceMs = nowMs } = earlier ?? {};
    this.#writeFailureHistory.set(active, {
      failures: failures + 1,
      sinceMs,
      error: wasAttempted ? asError(error) : earlier?.error,
      isDeadLetter: settlement.kind === "deadLetter",
    });
    this.blockedWrites.add(active);
    const crashesWorkers = active.outcome?.kind === "neverSettled";
    const failed = { settlement, failures: failures + 1, forMs: nowMs - sinceMs, crashesWorkers };
    // The policy may repeat the write only if given `failed`. A shutdown has no time for that.
    const repeatFields = this.isShuttingDown ? {} : { failed };
    const decision = decideDelivery(active, { kind: "writeFailed", ...repeatFields }, this.#env);
    const isLastResort = ["return", "leave"].includes(decision.settlement.kind);
    this.schedule(active, decision, isLastResort ? "writeFailed" : cause);
    this.#env.wake();
  }
}
