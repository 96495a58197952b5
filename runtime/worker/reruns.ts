/**
 * Decides where a received message (a _delivery_) waits after its _run_, one pass through the
 * plugins and the handler, has met an obstacle that is not the message's fault. `HandlerSlots`
 * hands such deliveries over, and they later get a _rerun_. Unlike a retry, a rerun uses no
 * attempt, and the delivery stays unsettled in the worker, because some brokers count each requeue.
 *
 * - A dependency, such as a database, is down. The delivery waits in `OutageWaits`.
 * - Another delivery holds a _claim_ that this one needs, such as the idempotency lock of a
 *   duplicate. The delivery waits in `ClaimWaits`.
 * - The handler's transaction had a conflict, a rate limit refused the run, or an HTTP 429 paused
 *   the message's key. The delivery returns to the `Backlog`, which starts it when it may run.
 * - A 429 paused the whole queue, or the delivery failed as the _probe_ (the trial message) of an
 *   open circuit breaker. It waits until the queue's _gate_ opens, or goes back to the broker.
 *
 * A delivery that cannot wait here is usually _deferred_: postponed through the broker, without a
 * failure. A _pushed_ message comes from a webhook or a serverless platform, whose sender is
 * waiting for the answer.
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
import { RerunError } from "../delivery/rerun_error.ts";
import { retryAfterOf } from "../flow/gate.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { SlotLedger } from "./slot_ledger.ts";
import type { ClaimWaits } from "./claim_waits.ts";
import type { OutageWaits } from "./outage_waits.ts";

/** After this many 429s, an unordered message goes to the back of its queue to let others run. */
const MAX_429_RESPONSES = 3;

/** Tracks one worker's deliveries between a run and its rerun. */
export class Reruns {
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #ledger: SlotLedger;
  readonly #outages: OutageWaits;
  readonly #claims: ClaimWaits;

  constructor(
    env: DeliveryEnvironment,
    parts: HandlerSlotsDeps,
    ledger: SlotLedger,
    outages: OutageWaits,
    claims: ClaimWaits,
  ) {
    this.#env = env;
    this.#parts = parts;
    this.#ledger = ledger;
    this.#outages = outages;
    this.#claims = claims;
  }

  /**
   * Takes over a running delivery if `error` calls for a rerun.
   *
   * @returns False if the caller must treat the error as the run's outcome.
   */
  tryTakeForRerun(active: ActiveDelivery, error: unknown): boolean {
    if (codeOf(error) === "dependency") {
      this.#outages.dependencyFailed(active, asError(error));
      return true;
    }
    if (isInstanceOf(error, RerunError)) {
      this.#rerunAfterConflict(active, error);
      return true;
    }
    if (isInstanceOf(error, ClaimedError)) {
      const isTaken = this.#claims.tryTake(active, error);
      if (isTaken) return true;
    }
    if (isInstanceOf(error, LimitedError)) {
      this.#waitForLimit(active, error);
      return true;
    }
    return this.#tryTakeAfterKeyPause(active, error);
  }

  /**
   * If `error` is a 429 for the message's key alone, pauses that key and takes over the delivery.
   * If there is no key to pause, it warns that the whole queue will be paused instead.
   *
   * @returns False if the run still needs an outcome.
   */
  #tryTakeAfterKeyPause(active: ActiveDelivery, error: unknown): boolean {
    const pause = retryAfterOf(error);
    if (!pause?.keyOnly) return false;
    const hasPausedKey = this.#parts.gate.pauseKeyOf(active, pause.forMs, this.#env.flow);
    if (hasPausedKey) {
      this.#waitForLimit(active, error);
      return true;
    }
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
    active.turnedAway++;
    this.#endRun(active, error);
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
    this.#parts.backlog.addAgain([active]);
    this.#env.wake();
  }

  /** Ends a run without giving its delivery an outcome, and takes it out of any outage's backoff. */
  #endRun(active: ActiveDelivery, error: unknown): void {
    this.#ledger.releaseForRerun(active, error);
    this.#outages.backOff.remove(active);
  }

  /** Takes over a delivery whose handler has paused the whole queue after a 429. */
  takeAfterQueuePause(
    active: ActiveDelivery,
    deferral: Extract<Outcome, { kind: "deferred" }>,
  ): void {
    const { mode, choices } = this.#env;
    const shouldKeep = this.#parts.order.requeueHarms(active) ||
      timesTurnedAway(active) < MAX_429_RESPONSES;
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
    if (order.isOrdered(active) && timesTurnedAway(active) >= maxProbes && gate.tryGiveUp(active)) {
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
    this.#ledger.release(active);
    if (!shouldKeep || this.#env.mode.isPushed || active.lost) {
      return this.#parts.conclude(active, outcome);
    }
    this.#outages.backOff.remove(active);
    this.#parts.backlog.addAwaitingGate(active);
    this.#parts.report.outcome(active, outcome);
  }
}

/**
 * Counts a delivery's runs that hit a 429 or a rate limit, or failed as a probe. It includes the
 * run that is ending now, which `turnedAway` has yet to count.
 */
function timesTurnedAway(active: ActiveDelivery): number {
  return active.turnedAway + 1;
}
