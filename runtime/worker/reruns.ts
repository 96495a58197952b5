/**
 * Chooses the wait of a delivery whose run has met a failed dependency, the claim of another delivery, a conflict,
 * a 429 or an open circuit. It stays unsettled, because some brokers count every requeue.
 * It uses no attempt, and runs again.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";
import { asError, codeOf, isA, messageOf } from "../../core/thrown.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { ClaimedError } from "../delivery/claimed_error.ts";
import type { Outcome } from "../delivery/decide.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import { MAX_DEPENDENCY_WAIT_MS } from "../delivery/mode.ts";
import { PartialOutageError } from "../delivery/outage.ts";
import type { Run } from "../delivery/run.ts";
import { MAX_WAITING_BYTES, waitingBytes } from "../delivery/waits.ts";
import { RerunError } from "../delivery/rerun_error.ts";
import { retryAfterOf } from "../flow/gate.ts";
import { LivingClaims } from "../flow/living_claims.ts";
import { OutageBackOff } from "../flow/outage_back_off.ts";
import type { Slots, SlotsParts } from "./slots_parts.ts";

/** So many deliveries may wait aside, beside one for each slot, which a dead worker may have left. */
const MAX_ASIDE = 1_000;
/** The longest wait for a claim where a deferral would use an attempt or break an order, in milliseconds. */
const MAX_CLAIM_WAIT_MS = 3_600_000;
/** After a wait for a claim, a delivery waits so many milliseconds for a slot. */
const DISPLACED_MS = 10_000;
/** Delay of a message that is released because its worker may not keep it through an outage, in milliseconds. */
const OUTAGE_RELEASE_DELAY_MS = 10_000;
/** A message without an order that has met so many 429 goes to the end of its queue, so that others get a turn. */
const MAX_RETRY_AFTERS = 3;

/** The deliveries of one worker between two of their runs. */
export class Reruns {
  readonly backOff: OutageBackOff;
  readonly #env: DeliveryEnvironment;
  readonly #parts: SlotsParts;
  readonly #slots: Slots;
  /** The end of each wait for a claim. */
  readonly #claims: Map<ActiveDelivery, Deadline> = new Map();
  readonly #living: LivingClaims = new LivingClaims();

  constructor(env: DeliveryEnvironment, parts: SlotsParts, slots: Slots) {
    this.#env = env;
    this.#parts = parts;
    this.#slots = slots;
    this.backOff = new OutageBackOff(env, (deliveries) => parts.backlog.addAgain(deliveries));
  }

  /** The number of deliveries that wait for the claim of another. */
  get awaitingClaim(): number {
    return this.#claims.size;
  }

  /** Lets a running delivery wait, if its error asks for that. Returns false when the error is its outcome. */
  take(active: ActiveDelivery, error: unknown): boolean {
    if (codeOf(error) === "dependency") this.dependencyFailed(active, asError(error));
    else if (isA(error, RerunError)) this.#runAgain(active, error);
    else if (isA(error, ClaimedError) && this.#mayWait(active, error)) {
      this.#waitForClaim(active, error);
    } else if (isA(error, LimitedError) || this.#pausesKey(active, error)) {
      this.#waitForLimit(active, error);
    } else return false;
    return true;
  }

  /** Forgets a delivery that has another outcome, or is lost. */
  remove(active: ActiveDelivery): void {
    if (this.#claims.size > 0) {
      this.#env.deadlines.remove(this.#claims.get(active));
      this.#claims.delete(active);
    }
    this.backOff.remove(active);
  }

  /**
   * True when a delivery may wait aside. A worker that ends with its queue has no time for that. These waits have an
   * alternative, so they leave half of the bytes to those that would stop the worker.
   */
  #hasRoomAside({ delivery: { body } }: ActiveDelivery): boolean {
    const { flow, mode, tally } = this.#env;
    const bytes = tally.withoutSlot.count === 0 ? 0 : waitingBytes(tally) + body.length;
    return !mode.endsWithQueue && tally.withoutSlot.count < MAX_ASIDE + flow.concurrency &&
      bytes <= MAX_WAITING_BYTES / 2;
  }

  /** A claim that outlasts two leases has a living owner, so a deferral then hides no crash. */
  #mayWait(active: ActiveDelivery, error: ClaimedError): boolean {
    const { choices, clock } = this.#env;
    const { order } = this.#parts;
    if (!this.#hasRoomAside(active)) return false;
    // On Kafka the wait would block a whole partition.
    const deferralHarms = choices.turnedAway === "keep" ||
      (order.retryReorders(active) && !choices.ordersAll);
    if (!deferralHarms && order.isOrdered(active) && this.#ownerLives(active, error)) return false;
    // The other suspects wait for this one.
    const wantedMs = deferralHarms && !active.placement.suspect ? MAX_CLAIM_WAIT_MS : 0;
    const maxMs = Math.min(choices.maxWaitMs, Math.max(wantedMs, 2 * error.leaseMs));
    return clock.elapsed() - active.arrivedAtMs < maxMs;
  }

  /** A delivery that holds up others steps aside as soon as the owner of the claim is known to live. */
  #ownerLives(
    { message: { messageId }, placement, run }: ActiveDelivery,
    error: ClaimedError,
  ): boolean {
    if (placement.suspect) return false;
    for (const other of this.#parts.deliveries()) {
      const isOwner = other.isAtWork && other.run !== run && other.run!.reachedHandler;
      if (isOwner && other.message.messageId === messageId) return true;
    }
    return this.#living.lives(messageId, error, this.#env.clock.elapsed());
  }

  #waitForClaim(active: ActiveDelivery, error: ClaimedError): void {
    const { backlog, gate, order, report } = this.#parts;
    const { deadlines, options } = this.#env;
    const { run, placement: { suspect } } = active;
    const outcome = { kind: "deferred", error } as const;
    this.#endRun(active, error);
    active.moveTo("awaitingClaim");
    // A crash while it waits must not count against it.
    if (suspect) void this.#slots.recordRunsAlone(active, false);
    this.backOff.remove(active);
    // When long jobs have taken all slots, another worker may have a free one.
    const displaced = (): void => {
      const mayGo = active.run === run && active.state === "ready" && !suspect;
      if (mayGo && !order.isOrdered(active)) this.#parts.conclude(active, outcome);
    };
    const runAgain = (): void => {
      this.#claims.delete(active);
      backlog.addAgain([active]);
      deadlines.add(DISPLACED_MS, displaced);
    };
    // In step with a shared limit, it would take the claim without a start, each time that its duplicate has paid one.
    const hasPaid = active.chargePoint !== "atHandler" && gate.limits?.asksStore;
    const delayMs = hasPaid ? error.delayMs * (1 + options.random()) / 2 : error.delayMs;
    this.#claims.set(active, deadlines.add(delayMs, runAgain));
    report.outcome(active, outcome);
    this.#env.wake();
  }

  /** Pauses the key of a message, if its error is a 429 for that key alone. Returns true then. */
  #pausesKey(active: ActiveDelivery, error: unknown): boolean {
    const pause = retryAfterOf(error);
    if (!pause?.keyOnly) return false;
    if (this.#parts.gate.pauseKeyOf(active, pause.forMs, this.#env.flow)) return true;
    this.#parts.report.pausesQueueForKey(active);
    // A listener may have stopped the worker.
    return !active.isAtWork;
  }

  /** The delivery meets its limit again, and so waits where any message of that key does. */
  #waitForLimit(active: ActiveDelivery, error: unknown): void {
    if (!active.isAtWork) return;
    const outcome = { kind: "deferred", error } as const;
    active.turnedAway++;
    this.#endRun(active, error);
    this.backOff.remove(active);
    if (this.#env.mode.isPushed) return this.#parts.conclude(active, outcome);
    this.#parts.backlog.addAgain([active]);
    this.#parts.report.outcome(active, outcome);
  }

  /** The next run reads the message anew and passes the rate limits. A conflict is no fault, so it has no event. */
  #runAgain(active: ActiveDelivery, error: unknown): void {
    active.rerunCount++;
    this.#endRun(active, error);
    this.backOff.remove(active);
    this.#parts.backlog.addAgain([active]);
    this.#env.wake();
  }

  /** Ends a run that has no outcome. */
  #endRun(active: ActiveDelivery, error: unknown): void {
    active.run!.call?.runsAgain(active, error);
    this.#slots.release(active);
    if (active.placement.suspect) this.#parts.isolation.provedNothing();
  }

  /** The delivery waits in the worker, or is released where the broker limits that time. */
  dependencyFailed(active: ActiveDelivery, error: Error): void {
    const forMs = this.backOff.failingForMs(active);
    let backOffMs: number | undefined;
    if (forMs >= this.#env.choices.maxDependencyWaitMs) {
      backOffMs = OUTAGE_RELEASE_DELAY_MS;
      active.run!.call?.runsAgain(active, error);
      const deferral = new DeferError(backOffMs, error.message, { cause: error });
      this.#slots.finish(active, { kind: "deferred", error: deferral });
    } else {
      this.#endRun(active, error);
      this.#parts.prefetch.suspendForRuns(1);
      const isPartial = isA(error, PartialOutageError);
      if (!active.run!.reachedUserCode && !active.finalFailure) {
        this.#parts.gate.limits?.payLate(isPartial ? "jobs" : "all");
      }
      const waitsAside = isPartial && this.#hasRoomAside(active);
      active.moveTo(waitsAside ? "awaitingStore" : "awaitingDependency");
      backOffMs = this.backOff.add(active, error);
    }
    this.#reportOutage(active, error, forMs, backOffMs);
  }

  /** As `MessageContext.lastWrite`. The delivery stays at work, so neither a pause nor excess prefetch requeues it. */
  async repeat<T>(active: ActiveDelivery, run: Run, write: () => Promise<T>): Promise<T> {
    const { choices, mode, inWorkerContext } = this.#env;
    const maxMs = Math.min(
      choices.maxDependencyWaitMs,
      mode.endsWithQueue ? MAX_DEPENDENCY_WAIT_MS : Infinity,
    );
    for (let hasFailed = false;; hasFailed = true) {
      try {
        const written = await write();
        if (hasFailed && !run.hasEnded) void inWorkerContext(() => this.backOff.recovered());
        return written;
      } catch (error) {
        const forMs = this.backOff.failingForMs(active);
        if (run.reason || forMs >= maxMs) throw error;
        await run.race(inWorkerContext(() => this.#awaitRound(active, run, asError(error), forMs)));
      }
    }
  }

  #awaitRound(active: ActiveDelivery, run: Run, error: Error, forMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (run.hasEnded) return resolve();
      if (active.state === "finishing") active.moveTo("awaitingWrite");
      this.#parts.prefetch.suspendForRuns(1);
      this.#reportOutage(active, error, forMs, this.backOff.add(active, error, resolve));
    });
  }

  #reportOutage(active: ActiveDelivery, error: Error, forMs: number, backOffMs?: number): void {
    if (backOffMs !== undefined) {
      const event = { level: "warn", type: "dependencyFailed", error, backOffMs } as const;
      this.#parts.report.emit(active, event);
    }
    this.#parts.dependencyFailed(error, forMs);
  }

  /** Takes a delivery whose handler has paused the queue. */
  takeAfterQueuePause(
    active: ActiveDelivery,
    deferral: Extract<Outcome, { kind: "deferred" }>,
  ): void {
    const { mode, choices } = this.#env;
    const keeps = this.#parts.order.requeueHarms(active) ||
      active.turnedAway + 1 < MAX_RETRY_AFTERS;
    const defers = !keeps && !mode.senderRetries && choices.turnedAway === "defer";
    this.#turnAway(active, defers ? deferral : { kind: "paused", error: deferral.error }, keeps);
  }

  /**
   * Takes a probe that has failed. The head of an ordered queue may be broken itself, and would then keep the circuit
   * open forever. It is the probe again only when no other message comes, and at last its failure counts.
   *
   * @returns False when the failure is its outcome.
   */
  takeFailedProbe(active: ActiveDelivery, cause: unknown): boolean {
    const { gate, order } = this.#parts;
    const maxProbes = Math.max(2, active.message.maxAttempts ?? this.#env.options.maxAttempts);
    if (order.isOrdered(active) && active.turnedAway + 1 >= maxProbes && gate.givesUp(active)) {
      return false;
    }
    const why = `the probe of an open circuit failed: ${messageOf(cause)}`;
    const error = new DeferError(0, why, { cause });
    this.#turnAway(active, { kind: "deferred", error }, order.requeueHarms(active));
    return true;
  }

  /** Keeps a delivery until the gate opens, or else requeues it. */
  #turnAway(active: ActiveDelivery, outcome: Outcome & { error: unknown }, keeps: boolean): void {
    active.run!.call?.runsAgain(active, outcome.error);
    active.turnedAway++;
    this.#slots.release(active);
    if (!keeps || this.#env.mode.isPushed || active.lost) {
      return this.#parts.conclude(active, outcome);
    }
    this.backOff.remove(active);
    this.#parts.backlog.addAwaitingGate(active);
    this.#parts.report.outcome(active, outcome);
  }
}
