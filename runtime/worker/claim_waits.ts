/**
 * Keeps a received message (a _delivery_) while another delivery holds a _claim_ that it needs,
 * such as the idempotency lock of a duplicate. The delivery gives up its handler slot, waits, and
 * runs again without using an attempt.
 *
 * A delivery that cannot wait here is _deferred_: postponed through the broker, without a failure.
 * A _suspect_ is a message that may have crashed a worker.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { ClaimedError } from "../delivery/claimed_error.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { LivingClaims } from "../flow/living_claims.ts";
import type { OutageBackOff } from "../flow/outage_backoff.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { SlotLedger } from "./slot_ledger.ts";
import type { RunsAlone } from "./runs_alone.ts";

/** The longest wait for a claim when a deferral would use an attempt or break an order. */
const MAX_CLAIM_WAIT_MS = 3_600_000;
/** After waiting for a claim, a delivery that gets no slot within this time may be deferred. */
const MAX_SLOT_WAIT_MS = 10_000;

export class ClaimWaits {
  /** Remembers when claims expire, to detect an owner that is still extending its claim. */
  readonly #livingClaims: LivingClaims = new LivingClaims();
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #ledger: SlotLedger;
  readonly #runsAlone: RunsAlone;
  readonly #backOff: OutageBackOff;

  constructor(
    env: DeliveryEnvironment,
    parts: HandlerSlotsDeps,
    ledger: SlotLedger,
    runsAlone: RunsAlone,
    backOff: OutageBackOff,
  ) {
    this.#env = env;
    this.#parts = parts;
    this.#ledger = ledger;
    this.#runsAlone = runsAlone;
    this.#backOff = backOff;
  }

  /**
   * Takes over a running delivery and returns true, or returns false if it is to be deferred.
   *
   * The claim's owner may have crashed. A deferred copy would lose the broker's evidence of that
   * crash, so the delivery waits. A claim expires after `error.leaseMs` unless its owner extends
   * it, so after twice that time the owner is known to be alive, and the wait normally ends.
   */
  tryTake(active: ActiveDelivery, error: ClaimedError): boolean {
    const { choices, clock } = this.#env;
    const { order } = this.#parts;
    if (!this.#ledger.mayWaitWithoutSlot(active)) return false;
    // A deferral does harm if it breaks an order, or if the broker counts it as a delivery, as SQS
    // and Service Bus do. On Kafka (`isAlwaysOrdered`) the order is given up, because a wait
    // would block a whole partition.
    const deferralHarms = choices.countsRequeues ||
      (order.retryReorders(active) && !choices.isAlwaysOrdered);
    // An ordered delivery holds up later ones, so defer it once the owner is known to be alive.
    if (!deferralHarms && order.isOrdered(active) && !active.placement.suspect) {
      if (this.#isOwnerRunningHere(active)) return false;
      const { messageId } = active.message;
      const wasExtended = this.#livingClaims.observeIsAlive(messageId, error, clock.elapsed());
      if (wasExtended) return false;
    }
    // A suspect never gets the long wait, because the other suspects are waiting for it.
    const longWaitMs = deferralHarms && !active.placement.suspect ? MAX_CLAIM_WAIT_MS : 0;
    const waitLimitMs = Math.min(choices.maxWaitMs, Math.max(longWaitMs, 2 * error.leaseMs));
    const mayWait = clock.elapsed() - active.arrivedAtMs < waitLimitMs;
    if (mayWait) this.#waitForClaim(active, error);
    return mayWait;
  }

  #isOwnerRunningHere({ message: { messageId }, run }: ActiveDelivery): boolean {
    for (const other of this.#parts.deliveries()) {
      const isInHandler = other.isAtWork && other.run !== run && other.run!.reachedHandler;
      if (isInHandler && other.message.messageId === messageId) return true;
    }
    return false;
  }

  #waitForClaim(active: ActiveDelivery, error: ClaimedError): void {
    const { backlog, gate, order, report } = this.#parts;
    const { clock, deadlines, options } = this.#env;
    const { run, placement: { suspect } } = active;
    const outcome = { kind: "deferred", error } as const;
    this.#ledger.releaseForRerun(active, error);
    this.#backOff.remove(active);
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
    if (suspect) void this.#runsAlone.record(active, false);
    report.outcome(active, outcome);
    this.#env.wake();
  }
}
