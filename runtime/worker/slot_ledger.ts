/**
 * Counts a worker's busy handler _slots_, of which it has `concurrency`. Only this file writes
 * `tally.busySlots` and `Run.hasSlot`.
 *
 * A _run_ is one pass of a received message (a _delivery_) through the plugins and its handler. A
 * slot is taken for one run, or for all runs of a batch. It is freed exactly once: by `freeEarly`,
 * or else when its last run is released. A _rerun_ repeats a run in this worker, and uses no
 * attempt.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { LastWrite } from "../api/context.ts";
import { Run } from "../delivery/run.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_WAITING_BYTES, waitingBytes } from "../delivery/waits.ts";

/**
 * After its handler, a run may have a _last write_ to make, such as an idempotency record or a
 * job's result. The run may free its slot meanwhile, and its delivery is then `finishing`. If the
 * write must be repeated, the delivery does not return to the backlog. A worker allows at most this
 * many finishing deliveries for each of its slots, because a crash would repeat their handlers.
 * Jobs get more, because a finished part makes up to four calls in a row.
 */
const MAX_FINISHING_PER_SLOT: Readonly<Record<LastWrite, number>> = { mark: 2, job: 4 };

/**
 * How many deliveries may wait without a handler slot. The worker's `concurrency` is added to this,
 * because a crashed worker may have left that many claims behind.
 */
const MAX_WAITING_WITHOUT_SLOT = 1_000;

export class SlotLedger {
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;

  constructor(env: DeliveryEnvironment, parts: HandlerSlotsDeps) {
    this.#env = env;
    this.#parts = parts;
  }

  /**
   * Takes a slot, without checking that one is free: an `onFinalFailure` hook takes one even while
   * its batch still has another. Call `beginRun` next, for each delivery that will use the slot.
   */
  take(): void {
    this.#env.tally.busySlots++;
  }

  beginRun(active: ActiveDelivery): Run {
    active.moveTo("running");
    this.#parts.gate.started(active);
    active.run = new Run(this.#env, active.run, active.arrivedAtMs);
    active.run.permits = active.permits;
    active.permits = undefined;
    return active.run;
  }

  /** Ends a run, and frees its slot unless others of its batch still use it. */
  release(active: ActiveDelivery): void {
    const run = active.run!;
    const wasLastInSlot = run.hasSlot && (run.call?.leave(active) ?? true);
    if (wasLastInSlot) this.#env.tally.busySlots--;
    this.#parts.gate.ended(active);
    run.end();
  }

  /** Ends a run without giving its delivery an outcome. */
  releaseForRerun(active: ActiveDelivery, error: unknown): void {
    // In a batch, the members that are ordered after this one must not overtake it.
    active.run!.call?.runsAgain(active, error);
    this.release(active);
    if (active.placement.suspect) this.#parts.isolation.discountInconclusiveRun();
  }

  /** Frees the slot of a run that has only its last write left, where that is safe. */
  freeEarly(active: ActiveDelivery, run: Run, lastWrite: LastWrite): void {
    const { clock, transport } = this.#env;
    const { backlog, gate, prefetch } = this.#parts;
    if (run.isCancelled && gate.limits) {
      backlog.limitWaits.giveUpTurns(active, gate.limits.counterNamesOf(active));
    }
    // The handler has blocked the event loop past its lease. The lease's timer would now report the
    // loss, and a receive for a free slot would take the message back, before the late
    // acknowledgement that follows the write.
    if (active.lease?.over && transport.policy.acceptsLateAck) return active.lease.stop();
    if (!this.#mayFreeEarly(active, run, lastWrite)) return;
    gate.noteSlotFreed(run);
    active.moveTo("finishing");
    run.hasSlot = false;
    run.permits?.end();
    this.#env.tally.busySlots--;
    prefetch.recordRun(clock.elapsed() - run.startedAtMs);
    this.#env.wake();
  }

  #mayFreeEarly(active: ActiveDelivery, run: Run, lastWrite: LastWrite): boolean {
    const { flow, mode, tally } = this.#env;
    const { gate, order } = this.#parts;
    // With a free slot, `consume()` could find the queue empty and stop before this run is over.
    if (mode.endsWithQueue) return false;
    const sharesSlotWithBatch = run.call !== undefined;
    // A suspect runs apart from other messages, and a run during a pause may be the probe.
    const mustRunAlone = active.placement.suspect || gate.paused;
    const mustSettleInOrder = order.source.cumulative;
    if (sharesSlotWithBatch || mustRunAlone || mustSettleInOrder) return false;
    return tally.finishing.count < MAX_FINISHING_PER_SLOT[lastWrite] * flow.concurrency;
  }

  /**
   * Returns true if the delivery may wait without a slot. That is never so in a worker that stops
   * at an empty queue (`mode.endsWithQueue`), which has no time for such waits.
   *
   * The worker stops receiving when waiting bodies reach `MAX_WAITING_BYTES`. This delivery could
   * instead be deferred or keep its slot, so half of that limit is left to waits that have no
   * alternative. The first delivery to wait is exempt from the byte limit.
   */
  mayWaitWithoutSlot({ delivery: { body } }: ActiveDelivery): boolean {
    const { flow, mode, tally } = this.#env;
    const totalBytes = tally.withoutSlot.count === 0 ? 0 : waitingBytes(tally) + body.length;
    return !mode.endsWithQueue &&
      tally.withoutSlot.count < MAX_WAITING_WITHOUT_SLOT + flow.concurrency &&
      totalBytes <= MAX_WAITING_BYTES / 2;
  }
}
