/**
 * Collects a worker's settlements, and passes them to the transport in batches.
 *
 * A settlement is _pending_ from `add` until it is answered, or dropped because its _lease_, the
 * time for which the broker reserves the message for this worker, has ended. Meanwhile it may wait
 * for the failure listener, then waits for the next `send`, and then for the transport's answer.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import { notifyFailureListener } from "../delivery/final_failure.ts";
import type { BlockedWrites } from "./blocked_writes.ts";
import { type PendingSettlement, settleBatch, type SettleListener } from "./settle_batch.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The settler, as its queue sees it. After each answer, it must call `SendQueue.finish`. */
export interface SendQueueOwner extends SettleListener {
  /** Called for a settlement that is dropped, and already finished, because its lease has ended. */
  settleDropped(active: ActiveDelivery): void;
}

export class SendQueue {
  #pendingCount = 0;
  /** The settlements for the next `send`, in the order in which they became ready. */
  #unsentSettlements: PendingSettlement[] = [];
  /**
   * Dead letters and drops that wait for the _failure listener_ (`ClientInternals.beforeEnd`). The
   * jobs feature uses it to store the status "failed" for a tracked message before it is gone.
   */
  readonly #awaitingFailureListener: Set<PendingSettlement> = new Set();
  readonly #env: DeliveryEnvironment;
  readonly #blockedWrites: BlockedWrites;
  readonly #owner: SendQueueOwner;

  constructor(env: DeliveryEnvironment, blockedWrites: BlockedWrites, owner: SendQueueOwner) {
    this.#env = env;
    this.#blockedWrites = blockedWrites;
    this.#owner = owner;
  }

  get pendingCount(): number {
    return this.#pendingCount;
  }

  get unsent(): number {
    return this.#unsentSettlements.length;
  }

  /**
   * Adds a settlement to the next batch, after notifying the failure listener if necessary.
   *
   * @param tooLargeError The error of the write that this settlement replaces.
   */
  add(
    active: ActiveDelivery,
    settlement: Settlement,
    cause: SettleCause,
    tooLargeError?: unknown,
  ): void {
    const dueAtMs = settlement.kind === "retry" || settlement.kind === "release"
      ? this.#env.clock.elapsed() + settlement.delayMs
      : undefined;
    active.moveTo("settling");
    this.#pendingCount++;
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
    this.#blockedWrites.settleStarted(pending.active, pending.settlement);
    this.#unsentSettlements.push(pending);
    this.#env.wake();
  }

  /** Records that a delivery's settlement is no longer pending. */
  finish(active: ActiveDelivery): void {
    this.#pendingCount--;
    this.#blockedWrites.settleFinished(active);
  }

  /** Stops waiting for the failure listener, so that a shutdown can send those settlements. */
  stopAwaitingFailureListener(): void {
    for (const pending of this.#awaitingFailureListener) this.#enqueue(pending);
    this.#awaitingFailureListener.clear();
  }

  /** Passes the unsent settlements to the transport, in one batch for each subscription. */
  send(): void {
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
        settleBatch(subscriptionBatch, this.#env.deadlines, this.#owner);
      }
    }
    // Once a lease has ended, another worker may have the message, and settling could affect that
    // worker's delivery. So these deliveries are reported as lost instead of settled.
    for (const { active } of withLostLease) {
      this.finish(active);
      this.#owner.settleDropped(active);
    }
  }

  #isTooLate({ active, cause }: PendingSettlement): boolean {
    if (active.lost) return true;
    return active.lease?.over === true && !this.mayAckLate(cause);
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
  mayAckLate(cause: SettleCause): boolean {
    return cause === "handled" && this.#env.transport.policy.acceptsLateAck === true;
  }
}
