/**
 * Carries out the _settlement_ that `decide.ts` has chosen for a delivery, such as an
 * acknowledgement, a retry or a dead letter.
 *
 * 1. `schedule` takes the decision. Where the broker cannot delay a retry, the delivery first waits
 *    in the worker: a _local delay_. Where it cannot retry at all, the next attempt runs _in
 *    place_.
 * 2. The settlement is queued until the worker calls `send`, which passes it to the transport.
 * 3. Each answer arrives at `settleAnswered` or `settleFailed`.
 *
 * `LocalDelays` holds the delays, and `SendQueue` the queued settlements. Some settlements need a
 * _write_, in which the transport publishes a message before it acknowledges the original. If that
 * fails, `WriteRecovery` chooses what follows.
 *
 * The settlements `release` and `return` both requeue a message unchanged; the broker can delay
 * only a release. A _lease_ is the time for which the broker reserves a message for this worker.
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Settlement, SettleResult } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Decision } from "../delivery/decision.ts";
import { BlockedWrites } from "./blocked_writes.ts";
import { decideDelivery } from "./decide_delivery.ts";
import { MIN_DEFERRAL_WAIT_MS } from "./full_queue.ts";
import type { Reporter } from "./reporter.ts";
import { ReturnLoops } from "./return_loops.ts";
import type { PendingSettlement } from "./settle_batch.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { LocalDelays, type TimedDelay, UNCOUNTED_REQUEUE } from "./local_delays.ts";
import { SendQueue, type SendQueueOwner } from "./send_queue.ts";
import { isRecoverable, WriteRecovery } from "./write_recovery.ts";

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

export class Settler implements SendQueueOwner {
  readonly delays: LocalDelays;
  readonly #env: DeliveryEnvironment;
  readonly #reporter: Reporter;
  readonly #owner: SettlerOwner;
  readonly #sendQueue: SendQueue;
  readonly #recovery: WriteRecovery;
  /** Tracks failing messages that are requeued without using an attempt, and may loop forever. */
  readonly loops: ReturnLoops;
  /** The deliveries whose write is overdue or has failed. */
  readonly blockedWrites: BlockedWrites;

  constructor(env: DeliveryEnvironment, reporter: Reporter, owner: SettlerOwner) {
    this.#env = env;
    this.#reporter = reporter;
    this.#owner = owner;
    this.blockedWrites = new BlockedWrites(env);
    this.#sendQueue = new SendQueue(env, this.blockedWrites, this);
    this.delays = new LocalDelays(
      env,
      reporter,
      this.#sendQueue,
      (active, settlement) => this.#runNextAttempt(active, settlement),
    );
    this.#recovery = new WriteRecovery(env, reporter, this.blockedWrites, this.delays);
    this.loops = new ReturnLoops(env.clock);
  }

  /** The number of unanswered settlements, sent or not, excluding those in a local delay. */
  get pendingCount(): number {
    return this.#sendQueue.pendingCount;
  }

  get unsent(): number {
    return this.#sendQueue.unsent;
  }

  /** See {@linkcode WriteRecovery.writeError}. */
  get writeError(): Error | undefined {
    return this.#recovery.writeError;
  }

  /** True when so many writes are blocked that nothing more may be received. */
  get full(): boolean {
    return this.blockedWrites.full;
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
    this.#recovery.forget(active);
    this.delays.forget(active);
  }

  /** Carries out a decision with the next `send`, or after the decision's local delay. */
  schedule(active: ActiveDelivery, decision: Decision, cause: SettleCause): void {
    if (decision.isInPlace) return this.#retryInPlace(active, decision, cause);
    const { settlement, localDelayMs, isDefaultWait = false } = decision;
    if (localDelayMs <= 0) return this.#sendQueue.add(active, settlement, cause);
    const kind = isDefaultWait ? "defaultBackoff" : "requested";
    const delay: TimedDelay = { kind, settlement, cause, delayMs: localDelayMs };
    if (this.delays.isShuttingDown) return this.delays.settleEarly(active, delay, localDelayMs);
    this.delays.start(active, delay);
    if (isDefaultWait) this.#owner.beginDefaultWait(active);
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

  /** See {@linkcode SendQueue.stopAwaitingFailureListener}. */
  stopAwaitingFailureListener(): void {
    this.#sendQueue.stopAwaitingFailureListener();
  }

  /** Passes the unsent settlements to the transport. */
  send(): void {
    // In a shutdown, the next slice of delays ends when the earlier ones have been answered.
    if (this.delays.isShuttingDown && this.pendingCount === 0) this.delays.endNextSlice();
    this.#sendQueue.send();
  }

  /** Reports the transport's answer, and removes the delivery from the worker. */
  settleAnswered({ active, settlement, cause }: PendingSettlement, result: SettleResult): void {
    const roomBefore = this.#owner.window.free;
    this.#sendQueue.finish(active);
    this.loops.settled(active.message.messageId, settlement, cause);
    const isRefusedLateAck = result === "expired" && active.lease?.over &&
      this.#sendQueue.mayAckLate(cause);
    if (isRefusedLateAck) this.#reporter.leaseLost(active);
    else this.#reporter.answered(active, settlement, cause, result);
    this.#owner.leave(active);
    if (this.#owner.watchesSettles || this.#owner.window.free > roomBefore) this.#env.wake();
  }

  /** Handles a settle that was rejected or timed out. */
  settleFailed(pending: PendingSettlement, error: unknown): void {
    const { active } = pending;
    this.#sendQueue.finish(active);
    if (isRecoverable(pending, error)) return this.#recoverFromFailedWrite(pending, error);
    this.#reporter.settleFailed(active, error);
    this.#owner.leave(active);
    this.#env.wake();
  }

  settleDropped(active: ActiveDelivery): void {
    this.#owner.leave(active);
    this.#reporter.leaseLost(active);
  }

  #recoverFromFailedWrite(pending: PendingSettlement, error: unknown): void {
    const { active, settlement, cause } = pending;
    const recovery = this.#recovery.recover(pending, error);
    switch (recovery.kind) {
      case "smaller":
        // The queue wakes the worker when this settlement can be sent.
        return this.#sendQueue.add(active, recovery.settlement, cause, error);
      case "lost":
        this.settleDropped(active);
        break;
      case "awaitRoom":
        this.delays.start(active, { kind: "queueFull", settlement, cause, plan: recovery.plan });
        if (this.full) this.#reporter.warnOfTooManyKeptRetries(active);
        break;
      case "schedule":
        this.schedule(active, recovery.decision, recovery.cause);
    }
    this.#env.wake();
  }
}
