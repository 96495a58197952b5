/**
 * Decides where a received message (a _delivery_) waits after its _run_, one pass through the
 * plugins and the handler, has met an obstacle that is not the message's fault. `HandlerSlots`
 * hands such deliveries over, and they later get a _rerun_. Unlike a retry, a rerun uses no
 * attempt, and the delivery stays unsettled in the worker, because some brokers count each requeue.
 *
 * - A dependency, such as a database, is down. The delivery waits for `OutageBackOff`.
 * - Another delivery holds a _claim_ that this one needs, such as the idempotency lock of a
 *   duplicate. The delivery gives up its handler slot, waits, and tries again.
 * - The handler's transaction had a conflict, a rate limit refused the run, or an HTTP 429 paused
 *   the message's key. The delivery returns to the `Backlog`, which starts it when it may run.
 * - A 429 paused the whole queue, or the delivery failed as the _probe_ (the trial message) of an
 *   open circuit breaker. It waits until the queue's _gate_ opens, or goes back to the broker.
 *
 * A delivery that cannot wait here is usually _deferred_: postponed through the broker, without a
 * failure. A _suspect_ is a message that may have crashed a worker. A _pushed_ message comes from a
 * webhook or a serverless platform, whose sender is waiting for the answer.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";
import { asError, codeOf, isInstanceOf, messageOf } from "../../core/thrown.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { ClaimedError } from "../delivery/claimed_error.ts";
import type { Outcome } from "../delivery/decision.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import { MAX_DEPENDENCY_WAIT_MS } from "../delivery/mode.ts";
import { PartialOutageError } from "../delivery/outage.ts";
import type { Run } from "../delivery/run.ts";
import { MAX_WAITING_BYTES, waitingBytes } from "../delivery/waits.ts";
import { RerunError } from "../delivery/rerun_error.ts";
import { retryAfterOf } from "../flow/gate.ts";
import { LivingClaims } from "../flow/living_claims.ts";
import { OutageBackOff } from "../flow/outage_backoff.ts";
import type { HandlerSlotsDeps, Slots } from "./slots_parts.ts";

/**
 * How many deliveries may wait without a handler slot. The worker's `concurrency` is added to this,
 * because a crashed worker may have left that many claims behind.
 */
const MAX_WAITING_WITHOUT_SLOT = 1_000;
/** The longest wait for a claim when a deferral would use an attempt or break an order. */
const MAX_CLAIM_WAIT_MS = 3_600_000;
/** After waiting for a claim, a delivery that gets no slot within this time may be deferred. */
const MAX_SLOT_WAIT_MS = 10_000;
/** How long a message is deferred when the worker may not keep it through an outage. */
const OUTAGE_DEFERRAL_MS = 10_000;
/** After this many 429s, an unordered message goes to the back of its queue to let others run. */
const MAX_429_RESPONSES = 3;

/** Tracks one worker's deliveries between a run and its rerun. */
export class Reruns {
  readonly backOff: OutageBackOff;
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #slots: Slots;
  /** Remembers when claims expire, to detect an owner that is still extending its claim. */
  readonly #livingClaims: LivingClaims = new LivingClaims();

  constructor(env: DeliveryEnvironment, parts: HandlerSlotsDeps, slots: Slots) {
    this.#env = env;
    this.#parts = parts;
    this.#slots = slots;
    this.backOff = new OutageBackOff(env, (deliveries) => parts.backlog.addAgain(deliveries));
  }

  /**
   * Takes over a running delivery if `error` calls for a rerun.
   *
   * @returns False if the caller must treat the error as the run's outcome.
   */
  tryTakeForRerun(active: ActiveDelivery, error: unknown): boolean {
    if (codeOf(error) === "dependency") this.dependencyFailed(active, asError(error));
    else if (isInstanceOf(error, RerunError)) this.#rerunAfterConflict(active, error);
    else if (isInstanceOf(error, ClaimedError) && this.#mayWaitForClaim(active, error)) {
      this.#waitForClaim(active, error);
    } else if (isInstanceOf(error, LimitedError) || this.#tryPauseKey(active, error)) {
      this.#waitForLimit(active, error);
    } else return false;
    return true;
  }

  /**
   * Returns true if the delivery may wait without a slot. That is never so in a worker that stops
   * at an empty queue (`mode.endsWithQueue`), which has no time for such waits.
   *
   * The worker stops receiving when waiting bodies reach `MAX_WAITING_BYTES`. This delivery could
   * instead be deferred or keep its slot, so half of that limit is left to waits that have no
   * alternative. The first delivery to wait is exempt from the byte limit.
   */
  #mayWaitWithoutSlot({ delivery: { body } }: ActiveDelivery): boolean {
    const { flow, mode, tally } = this.#env;
    const totalBytes = tally.withoutSlot.count === 0 ? 0 : waitingBytes(tally) + body.length;
    return !mode.endsWithQueue &&
      tally.withoutSlot.count < MAX_WAITING_WITHOUT_SLOT + flow.concurrency &&
      totalBytes <= MAX_WAITING_BYTES / 2;
  }

  /**
   * Returns true if the delivery should wait here for the claim, and false if it is to be deferred.
   *
   * The claim's owner may have crashed. A deferred copy would lose the broker's evidence of that
   * crash, so the delivery waits. A claim expires after `error.leaseMs` unless its owner extends
   * it, so after twice that time the owner is known to be alive, and the wait normally ends.
   */
  #mayWaitForClaim(active: ActiveDelivery, error: ClaimedError): boolean {
    const { choices, clock } = this.#env;
    const { order } = this.#parts;
    if (!this.#mayWaitWithoutSlot(active)) return false;
    // A deferral does harm if it breaks an order, or if the broker counts it as a delivery, as SQS
    // and Service Bus do. On Kafka (`isAlwaysOrdered`) the order is given up, because a wait
    // would block a whole partition.
    const deferralHarms = choices.countsRequeues ||
      (order.retryReorders(active) && !choices.isAlwaysOrdered);
    // An ordered delivery holds up later ones, so defer it once the owner is known to be alive.
    if (!deferralHarms && order.isOrdered(active) && this.#isClaimOwnerAlive(active, error)) {
      return false;
    }
    // A suspect never gets the long wait, because the other suspects are waiting for it.
    const longWaitMs = deferralHarms && !active.placement.suspect ? MAX_CLAIM_WAIT_MS : 0;
    const waitLimitMs = Math.min(choices.maxWaitMs, Math.max(longWaitMs, 2 * error.leaseMs));
    return clock.elapsed() - active.arrivedAtMs < waitLimitMs;
  }

  /**
   * Returns true if the claim's owner is running in this worker, or has recently extended the
   * claim. To detect an extension, it records the claim's expiry. It is always false for a suspect.
   */
  #isClaimOwnerAlive(
    { message: { messageId }, placement, run }: ActiveDelivery,
    error: ClaimedError,
  ): boolean {
    if (placement.suspect) return false;
    for (const other of this.#parts.deliveries()) {
      const isInHandler = other.isAtWork && other.run !== run && other.run!.reachedHandler;
      if (isInHandler && other.message.messageId === messageId) return true;
    }
    return this.#livingClaims.observeIsAlive(messageId, error, this.#env.clock.elapsed());
  }

  #waitForClaim(active: ActiveDelivery, error: ClaimedError): void {
    const { backlog, gate, order, report } = this.#parts;
    const { clock, deadlines, options } = this.#env;
    const { run, placement: { suspect } } = active;
    const outcome = { kind: "deferred", error } as const;
    this.#endRun(active, error);
    this.backOff.remove(active);
    // Long handlers may have taken every slot during the wait. Another worker may have a free one.
    const deferIfStillWaiting = (): void => {
      const mayDefer = active.run === run && active.state === "ready" && !suspect;
      if (mayDefer && !order.isOrdered(active)) this.#parts.conclude(active, outcome);
    };
    const returnToBacklog = (): void => {
      backlog.addAgain([active]);
      deadlines.add(MAX_SLOT_WAIT_MS, deferIfStillWaiting);
    };
    // Under a shared rate limit, two duplicates can fall into step: whenever one has been granted a
    // start, the other takes the claim but is refused a start. Jitter breaks that cycle.
    const needsJitter = active.chargePoint !== "atHandler" && gate.limits?.asksStore;
    const delayMs = needsJitter ? error.delayMs * (1 + options.random()) / 2 : error.delayMs;
    active.waitUntil("awaitingClaim", clock.elapsed() + delayMs, returnToBacklog);
    // The suspect is no longer running, so a crash during the wait must not count against it.
    if (suspect) void this.#slots.recordRunsAlone(active, false);
    report.outcome(active, outcome);
    this.#env.wake();
  }

  /**
   * Pauses the message's key if `error` is a 429 for that key alone, and returns true. If there is
   * no key to pause, it warns that the whole queue will be paused instead.
   */
  #tryPauseKey(active: ActiveDelivery, error: unknown): boolean {
    const pause = retryAfterOf(error);
    if (!pause?.keyOnly) return false;
    if (this.#parts.gate.pauseKeyOf(active, pause.forMs, this.#env.flow)) return true;
    this.#parts.report.warnOfQueuePausedForKey(active);
    // A listener of that warning may have stopped the worker. The run then needs no outcome.
    return !active.isAtWork;
  }

  /**
   * Returns the delivery to the backlog, where it waits for the limit like any message of its key.
   * A pushed message is deferred instead.
   */
  #waitForLimit(active: ActiveDelivery, error: unknown): void {
    if (!active.isAtWork) return;
    const outcome = { kind: "deferred", error } as const;
    // `turnedAway` counts the runs that hit a 429 or a rate limit, or failed as a probe.
    active.turnedAway++;
    this.#endRun(active, error);
    this.backOff.remove(active);
    if (this.#env.mode.isPushed) return this.#parts.conclude(active, outcome);
    this.#parts.backlog.addAgain([active]);
    this.#parts.report.outcome(active, outcome);
  }

  /**
   * Schedules a rerun after a transaction conflict. The rerun decodes the message again and must
   * pass the rate limits. A conflict is not a fault, so no event is emitted.
   */
  #rerunAfterConflict(active: ActiveDelivery, error: unknown): void {
    active.rerunCount++;
    this.#endRun(active, error);
    this.backOff.remove(active);
    this.#parts.backlog.addAgain([active]);
    this.#env.wake();
  }

  /** Ends a run without giving its delivery an outcome. */
  #endRun(active: ActiveDelivery, error: unknown): void {
    // In a batch, the members that are ordered after this one must not overtake it.
    active.run!.call?.runsAgain(active, error);
    this.#slots.release(active);
    if (active.placement.suspect) this.#parts.isolation.discountInconclusiveRun();
  }

  /**
   * Keeps a delivery until the backoff of its failed dependency ends. Some brokers limit how long a
   * message may stay unsettled, so the delivery is deferred once it has been failing for that long.
   */
  dependencyFailed(active: ActiveDelivery, error: Error): void {
    const outageMs = this.backOff.failingForMs(active);
    let backOffMs: number | undefined;
    if (outageMs >= this.#env.choices.maxDependencyWaitMs) {
      backOffMs = OUTAGE_DEFERRAL_MS;
      active.run!.call?.runsAgain(active, error);
      const deferral = new DeferError(backOffMs, error.message, { cause: error });
      this.#slots.finish(active, { kind: "deferred", error: deferral });
    } else {
      this.#endRun(active, error);
      this.#parts.prefetch.suspendForRuns(1);
      // A partial outage affects only some handlers, such as those of jobs.
      const isPartial = isInstanceOf(error, PartialOutageError);
      if (!active.run!.reachedUserCode && !active.finalFailure) {
        // This run failed before the user's code, and a shared rate limit gives no refund. The next
        // runs may fail as early, so charge them only when they reach the user's code.
        this.#parts.gate.limits?.postponeCharges(isPartial ? "jobs" : "all");
      }
      const waitsWithoutSlot = isPartial && this.#mayWaitWithoutSlot(active);
      active.moveTo(waitsWithoutSlot ? "awaitingStore" : "awaitingDependency");
      backOffMs = this.backOff.add(active, error);
    }
    this.#reportOutage(active, error, outageMs, backOffMs);
  }

  /**
   * Implements `MessageContext.lastWrite`, such as the write of an idempotency record. The handler
   * has already succeeded, so a failed `write` is repeated with backoff, until the run is aborted
   * or the worker cannot keep the message. The delivery still counts as running, so neither a pause
   * nor excess prefetch requeues it.
   */
  async writeWithBackOff<T>(active: ActiveDelivery, run: Run, write: () => Promise<T>): Promise<T> {
    const { choices, mode, inWorkerContext } = this.#env;
    const maxOutageMs = Math.min(
      choices.maxDependencyWaitMs,
      mode.endsWithQueue ? MAX_DEPENDENCY_WAIT_MS : Infinity,
    );
    for (let hasFailed = false;; hasFailed = true) {
      try {
        const result = await write();
        if (hasFailed && !run.hasEnded) void inWorkerContext(() => this.backOff.recovered());
        return result;
      } catch (error) {
        const outageMs = this.backOff.failingForMs(active);
        if (run.reason || outageMs >= maxOutageMs) throw error;
        await run.race(
          inWorkerContext(() => this.#awaitBackOff(active, run, asError(error), outageMs)),
        );
      }
    }
  }

  #awaitBackOff(active: ActiveDelivery, run: Run, error: Error, outageMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (run.hasEnded) return resolve();
      if (active.state === "finishing") active.moveTo("awaitingWrite");
      this.#parts.prefetch.suspendForRuns(1);
      this.#reportOutage(active, error, outageMs, this.backOff.add(active, error, resolve));
    });
  }

  /** `backOffMs` is unset if the delivery joined a backoff that has already been reported. */
  #reportOutage(active: ActiveDelivery, error: Error, outageMs: number, backOffMs?: number): void {
    if (backOffMs !== undefined) {
      const event = { level: "warn", type: "dependencyFailed", error, backOffMs } as const;
      this.#parts.report.emit(active, event);
    }
    this.#parts.dependencyFailed(error, outageMs);
  }

  /** Takes over a delivery whose handler has paused the whole queue after a 429. */
  takeAfterQueuePause(
    active: ActiveDelivery,
    deferral: Extract<Outcome, { kind: "deferred" }>,
  ): void {
    const { mode, choices } = this.#env;
    const shouldKeep = this.#parts.order.requeueHarms(active) ||
      active.turnedAway + 1 < MAX_429_RESPONSES;
    // Pulsar would not redeliver a requeued message until its consumer closes, so defer it there.
    const shouldDefer = !shouldKeep && !mode.senderRetries && choices.turnedAway === "defer";
    this.#awaitGateOrSettle(
      active,
      shouldDefer ? deferral : { kind: "paused", error: deferral.error },
      shouldKeep,
    );
  }

  /**
   * Takes over a delivery that has failed as a probe, so that the failure uses no attempt. It waits
   * here if a requeue would harm it, as with an ordered Kafka record. Otherwise it is deferred:
   * RabbitMQ copies it to the end of the queue, and Kafka to a retry tier if it has any.
   *
   * The first message of an ordered queue may itself be broken, and would keep the circuit open
   * forever. So it serves as the probe again only when no other message arrives. After `maxProbes`
   * tries, the breaker may give up on it, and the failure then counts.
   *
   * @returns False if the failure counts, and the caller must treat it as the run's outcome.
   */
  takeFailedProbe(active: ActiveDelivery, cause: unknown): boolean {
    const { gate, order } = this.#parts;
    const maxProbes = Math.max(2, active.message.maxAttempts ?? this.#env.options.maxAttempts);
    if (order.isOrdered(active) && active.turnedAway + 1 >= maxProbes && gate.tryGiveUp(active)) {
      return false;
    }
    const reason = `the circuit breaker's probe failed: ${messageOf(cause)}`;
    const error = new DeferError(0, reason, { cause });
    this.#awaitGateOrSettle(active, { kind: "deferred", error }, order.requeueHarms(active));
    return true;
  }

  /**
   * Keeps a delivery until the gate opens. It goes back to the broker instead if `shouldKeep` is
   * false, or if it is pushed or lost.
   */
  #awaitGateOrSettle(
    active: ActiveDelivery,
    outcome: Outcome & { error: unknown },
    shouldKeep: boolean,
  ): void {
    active.run!.call?.runsAgain(active, outcome.error);
    active.turnedAway++;
    this.#slots.release(active);
    if (!shouldKeep || this.#env.mode.isPushed || active.lost) {
      return this.#parts.conclude(active, outcome);
    }
    this.backOff.remove(active);
    this.#parts.backlog.addAwaitingGate(active);
    this.#parts.report.outcome(active, outcome);
  }
}
