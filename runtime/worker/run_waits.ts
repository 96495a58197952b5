/**
 * Ends the runs that have no outcome, because their message must wait: for a dependency, for the claim of another
 * delivery, or for the pause of its key. Such a delivery stays unsettled in the worker, uses no attempt, and runs again.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";
import { asError, codeOf, isA } from "../../core/thrown.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { ClaimedError } from "../delivery/claimed_error.ts";
import type { Outcome } from "../delivery/decide.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { PartialOutageError } from "../delivery/outage.ts";
import type { Backlog } from "../flow/backlog.ts";
import {
  DEPENDENCY_RELEASE_DELAY_MS,
  type DependencyBackOff,
} from "../flow/dependency_back_off.ts";
import { type Gate, retryAfterOf } from "../flow/gate.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Reporter } from "../settle/reporter.ts";

/** So many deliveries may wait without a slot, beside one for each slot, which a dead worker may have left. */
const MAX_ASIDE = 1_000;
/** The longest wait for a claim where a deferral would use an attempt or break an order, in milliseconds. */
const MAX_CLAIM_WAIT_MS = 3_600_000;

/** The parts of its worker that a wait uses. */
export interface RunWaitsParts {
  readonly prefetch: Prefetch;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly backlog: Backlog;
  readonly backOff: DependencyBackOff;
  dependencyFailed(error: Error, forMs: number): void;
  /** Takes a delivery with its outcome to the settler. */
  conclude(active: ActiveDelivery, outcome: Outcome): void;
}

/** The methods of `HandlerSlots` that a wait uses. */
interface Slots {
  end(active: ActiveDelivery): void;
  finish(active: ActiveDelivery, outcome: Outcome): void;
  noteAlone(active: ActiveDelivery, isAlone: boolean): Promise<void>;
  isOrdered(active: ActiveDelivery): boolean;
  retryReorders(active: ActiveDelivery): boolean;
}

/** The waits of one worker. */
export class RunWaits {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #report: Reporter;
  readonly #parts: RunWaitsParts;
  readonly #slots: Slots;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    report: Reporter,
    parts: RunWaitsParts,
    slots: Slots,
  ) {
    this.#env = env;
    this.#gate = gate;
    this.#report = report;
    this.#parts = parts;
    this.#slots = slots;
  }

  /** Lets a running delivery wait, if its error asks for that. Returns false when the error is its outcome. */
  take(active: ActiveDelivery, error: unknown): boolean {
    if (codeOf(error) === "dependency") this.dependencyFailed(active, asError(error));
    else if (isA(error, ClaimedError) && this.#mayWait(active, error)) {
      this.#waitForClaim(active, error);
    } else if (this.#pausesKey(active, error)) this.#waitForKey(active, error);
    else return false;
    return true;
  }

  /** True when one more delivery may wait without a slot. A worker that ends with its queue has no time for that. */
  get #hasRoomAside(): boolean {
    const { flow, mode } = this.#env;
    return !mode.endsWithQueue && this.#parts.backOff.aside < MAX_ASIDE + flow.concurrency;
  }

  /** A claim that outlasts two leases has a living owner, so a deferral then hides no crash. */
  #mayWait(active: ActiveDelivery, { leaseMs }: ClaimedError): boolean {
    const { choices, clock } = this.#env;
    if (!this.#hasRoomAside) return false;
    // On Kafka the wait would block a whole partition.
    const deferralHarms = choices.turnedAway === "keep" ||
      (this.#slots.retryReorders(active) && !choices.ordersAll);
    // The other suspects wait for this one.
    const wantedMs = deferralHarms && !active.placement.suspect ? MAX_CLAIM_WAIT_MS : 0;
    const maxMs = Math.min(choices.maxWaitMs, Math.max(wantedMs, 2 * leaseMs));
    return clock.elapsed() - active.arrivedAtMs < maxMs;
  }

  #waitForClaim(active: ActiveDelivery, error: ClaimedError): void {
    active.call?.runsAgain(active, error);
    this.#setAside(active);
    // A crash while it waits must not count against it.
    if (active.placement.suspect) void this.#slots.noteAlone(active, false);
    active.isPrepaid = error.outlastsDelay;
    this.#parts.backOff.addClaimed(active, error.delayMs, () => {
      // Another worker may have a free slot.
      const mayGo = active.state === "ready" && !active.placement.suspect &&
        !this.#slots.isOrdered(active);
      if (mayGo) this.#parts.conclude(active, { kind: "deferred", error });
    });
    this.#report.outcome(active, { kind: "deferred", error });
    this.#env.wake();
  }

  /** Pauses the key of a message, if its error is a 429 for that key alone. Returns true then. */
  #pausesKey(active: ActiveDelivery, error: unknown): boolean {
    const pause = retryAfterOf(error);
    if (!pause?.keyOnly) return false;
    if (this.#gate.limits?.pauseKeyOf(active, pause.forMs)) return true;
    this.#report.pausesQueueForKey(active);
    // A listener may have stopped the worker.
    return active.state !== "running";
  }

  /** The delivery meets its limit again, and so waits where any message of that key does. */
  #waitForKey(active: ActiveDelivery, error: unknown): void {
    if (active.state !== "running") return;
    const outcome = { kind: "deferred", error } as const;
    active.call?.runsAgain(active, error);
    active.turnedAway++;
    this.#setAside(active);
    this.#parts.backOff.remove(active);
    if (!this.#env.mode.keepsMessages) return this.#parts.conclude(active, outcome);
    this.#parts.backlog.addAgain([active]);
    this.#report.outcome(active, outcome);
  }

  /** Ends a run that has no outcome. */
  #setAside(active: ActiveDelivery): void {
    this.#slots.end(active);
    active.moveTo("awaitingDependency");
    if (active.placement.suspect) this.#parts.isolation.provedNothing();
  }

  /** Uses no attempt: the delivery waits in the worker, or is released where the broker limits that time. */
  dependencyFailed(active: ActiveDelivery, error: Error): void {
    const forMs = this.#parts.backOff.failingForMs(active);
    let backOffMs: number | undefined;
    active.call?.runsAgain(active, error);
    if (forMs >= this.#env.choices.maxDependencyWaitMs) {
      backOffMs = DEPENDENCY_RELEASE_DELAY_MS;
      const deferral = new DeferError(backOffMs, error.message, { cause: error });
      this.#slots.finish(active, { kind: "deferred", error: deferral });
    } else {
      this.#setAside(active);
      this.#parts.prefetch.close(1);
      const isPartial = isA(error, PartialOutageError) && this.#hasRoomAside;
      backOffMs = this.#parts.backOff.add(active, !isPartial);
    }
    if (backOffMs !== undefined) {
      this.#report.emit(active, { level: "warn", type: "dependencyFailed", error, backOffMs });
    }
    this.#parts.dependencyFailed(error, forMs);
  }
}
