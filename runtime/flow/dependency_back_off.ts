/**
 * The deliveries of one worker that wait for a failed dependency of a plug-in or a handler, or for another delivery.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import { backOffMs } from "../../internal/util/time_outs.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Delay of a message that is released because its worker may not keep it any longer, in milliseconds. */
export const DEPENDENCY_RELEASE_DELAY_MS = 10_000;

/** The bounds of the time that a handler must run again before its dependency counts as back, in milliseconds. */
const MIN_PROOF_MS = 2_000;
const MAX_PROOF_MS = 30_000;

/** After a wait for a claim, a delivery waits so many milliseconds for a slot. */
const DISPLACED_MS = 10_000;

/**
 * Keeps deliveries unsettled between their runs, because some brokers count every return. Those of an outage share one
 * back-off, so that it makes one event for each round, and they usually keep their handler slots. One that waits for a claim
 * has a time of its own, and no slot.
 */
export class DependencyBackOff {
  readonly #env: DeliveryEnvironment;
  readonly #runAgain: (deliveries: ActiveDelivery[]) => void;
  /** The first failure of each delivery that has no other outcome yet, by `Clock.elapsed`. */
  readonly #sinceMs: Map<ActiveDelivery, number> = new Map();
  readonly #waiting: Set<ActiveDelivery> = new Set();
  readonly #slotless: Set<ActiveDelivery> = new Set();
  readonly #claimed: Map<ActiveDelivery, Deadline> = new Map();
  /** The time that a handler must outlast. It is 0 while only plug-ins have failed. */
  #proofMs = 0;
  #recoversAtMs = Infinity;
  #rounds = 0;
  #timer: Deadline | undefined;

  /** @param runAgain Takes the deliveries that waited, at the end of each back-off. */
  constructor(env: DeliveryEnvironment, runAgain: (deliveries: ActiveDelivery[]) => void) {
    this.#env = env;
    this.#runAgain = runAgain;
  }

  /** Number of deliveries that wait for the end of the back-off. */
  get waiting(): number {
    return this.#waiting.size;
  }

  /** Number of those that keep their handler slot. */
  get holding(): number {
    return this.#waiting.size - this.#slotless.size;
  }

  /** Number of deliveries that wait without a slot, and outside of the window. */
  get aside(): number {
    return this.#slotless.size + this.#claimed.size;
  }

  /** Number of deliveries that wait for the claim of another. */
  get claimed(): number {
    return this.#claimed.size;
  }

  /** True from a failure until a new run has got further than the failed ones, or the last of them has ended. */
  get active(): boolean {
    return this.#sinceMs.size > 0 &&
      (this.#waiting.size > 0 || this.#env.clock.elapsed() < this.#recoversAtMs);
  }

  isClaimed(active: ActiveDelivery): boolean {
    return this.#claimed.has(active);
  }

  /** Notes that the handler of a delivery is called. */
  handlerStarts(active: ActiveDelivery): void {
    if (this.#sinceMs.size === 0 || !this.#sinceMs.has(active)) return;
    this.#recoversAtMs = Math.min(this.#recoversAtMs, this.#env.clock.elapsed() + this.#proofMs);
  }

  /**
   * Keeps a delivery for `delayMs` milliseconds, because another has its claim.
   *
   * @param displaced Called when it has not run again long after that, as when long jobs have taken all slots.
   */
  addClaimed(active: ActiveDelivery, delayMs: number, displaced: () => void): void {
    const { deadlines } = this.#env;
    const { runs } = active;
    this.remove(active);
    const runAgain = (): void => {
      this.#claimed.delete(active);
      this.#runAgain([active]);
      deadlines.add(DISPLACED_MS, () => active.runs === runs && displaced());
    };
    this.#claimed.set(active, deadlines.add(delayMs, runAgain));
  }

  /** Time since the first failure of a delivery, in milliseconds; 0 at the first. */
  failingForMs(active: ActiveDelivery): number {
    const sinceMs = this.#sinceMs.get(active);
    return sinceMs === undefined ? 0 : this.#env.clock.elapsed() - sinceMs;
  }

  /**
   * Keeps a delivery until the end of the back-off.
   *
   * @returns The back-off in milliseconds if this call starts it.
   */
  add(active: ActiveDelivery, keepsSlot: boolean): number | undefined {
    const { clock, deadlines, options } = this.#env;
    if (!this.#sinceMs.has(active)) this.#sinceMs.set(active, clock.elapsed());
    this.#waiting.add(active);
    if (!keepsSlot) this.#slotless.add(active);
    if (active.reachedHandler) {
      const proofMs = MIN_PROOF_MS + 2 * (clock.elapsed() - active.startedAtMs);
      // A recovery that has proved false lifts the bound, so that readiness does not flap.
      const maxMs = clock.elapsed() >= this.#recoversAtMs ? Infinity : MAX_PROOF_MS;
      this.#proofMs = Math.max(this.#proofMs, Math.min(maxMs, proofMs));
    }
    this.#recoversAtMs = Infinity;
    if (this.#timer !== undefined) return undefined;
    const waitMs = backOffMs(++this.#rounds, options.random());
    this.#timer = deadlines.add(waitMs, () => this.#runAgain(this.#takeAll()));
    return waitMs;
  }

  /** Ends the back-off, and returns the deliveries that waited. */
  #takeAll(): ActiveDelivery[] {
    this.#env.deadlines.remove(this.#timer);
    this.#timer = undefined;
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    this.#slotless.clear();
    return waiting;
  }

  /** Forgets a delivery that has another outcome, or is lost. After the last one the back-off starts short again. */
  remove(active: ActiveDelivery): void {
    if (this.#claimed.size > 0) {
      this.#env.deadlines.remove(this.#claimed.get(active));
      this.#claimed.delete(active);
    }
    if (this.#sinceMs.size === 0 || !this.#sinceMs.delete(active)) return;
    this.#waiting.delete(active);
    this.#slotless.delete(active);
    if (this.#sinceMs.size > 0) return;
    this.#takeAll();
    this.#rounds = this.#proofMs = 0;
    this.#recoversAtMs = Infinity;
  }
}
