/**
 * The back-off of one worker while a dependency of a plug-in or a handler fails.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import { backOffMs } from "../../internal/util/time_outs.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The bounds of the time that a handler must run again before its dependency counts as back, in milliseconds. */
const MIN_PROOF_MS = 2_000;
const MAX_PROOF_MS = 30_000;

/** The deliveries of an outage share one back-off, so that it makes one event for each round. */
export class OutageBackOff {
  readonly #env: DeliveryEnvironment;
  readonly #runAgain: (deliveries: ActiveDelivery[]) => void;
  /** The first failure of each delivery that has no other outcome yet, by `Clock.elapsed`. */
  readonly #sinceMs: Map<ActiveDelivery, number> = new Map();
  readonly #waiting: Set<ActiveDelivery> = new Set();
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

  /** True from a failure until a new run has got further than the failed ones, or the last of them has ended. */
  get active(): boolean {
    return this.#sinceMs.size > 0 &&
      (this.#waiting.size > 0 || this.#env.clock.elapsed() < this.#recoversAtMs);
  }

  /** Notes that the handler of a delivery is called. */
  handlerStarts(active: ActiveDelivery): void {
    if (this.#sinceMs.size === 0 || !this.#sinceMs.has(active)) return;
    this.#recoversAtMs = Math.min(this.#recoversAtMs, this.#env.clock.elapsed() + this.#proofMs);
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
  add(active: ActiveDelivery): number | undefined {
    const { clock, deadlines, options } = this.#env;
    if (!this.#sinceMs.has(active)) this.#sinceMs.set(active, clock.elapsed());
    this.#waiting.add(active);
    if (active.run!.reachedHandler) {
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
    return waiting;
  }

  /** Forgets a delivery that has another outcome, or is lost. After the last one the back-off starts short again. */
  remove(active: ActiveDelivery): void {
    if (this.#sinceMs.size === 0 || !this.#sinceMs.delete(active)) return;
    this.#waiting.delete(active);
    if (this.#sinceMs.size > 0) return;
    this.#takeAll();
    this.#rounds = this.#proofMs = 0;
    this.#recoversAtMs = Infinity;
  }
}
