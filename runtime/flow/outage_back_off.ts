/**
 * The backoff of one worker while a dependency of a plugin or a handler fails.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../../internal/util/sql_errors.ts";
import { backOffMs } from "../../internal/util/time_outs.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The bounds of the time that a handler must run again before its dependency counts as back, in milliseconds. */
const MIN_PROOF_MS = 2_000;
const MAX_PROOF_MS = 30_000;

/** The longest backoff while a last write waits, in milliseconds. It must come before the deadline of a stop. */
const MAX_WRITE_BACK_OFF_MS = 5_000;

/** The deliveries of an outage share one backoff, so that it makes one event for each round. */
export class OutageBackOff {
  readonly #env: DeliveryEnvironment;
  readonly #runAgain: (deliveries: ActiveDelivery[]) => void;
  /** The first failure of each delivery that has no other outcome yet, by `Clock.elapsed`. */
  readonly #sinceMs: Map<ActiveDelivery, number> = new Map();
  /** Those that wait. One that is still at work has the function that repeats its last write. */
  readonly #waiting: Map<ActiveDelivery, (() => void) | undefined> = new Map();
  /** The time that a handler must outlast. It is 0 while only plugins have failed. */
  #proofMs = 0;
  #recoversAtMs = Infinity;
  #rounds = 0;
  #timer: Deadline | undefined;

  /** @param runAgain Takes the deliveries that waited, at the end of each backoff. */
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
  noteHandlerStart(active: ActiveDelivery): void {
    if (this.#sinceMs.size === 0 || !this.#sinceMs.has(active)) return;
    this.#recoversAtMs = Math.min(this.#recoversAtMs, this.#env.clock.elapsed() + this.#proofMs);
  }

  /** Time since the first failure of a delivery, in milliseconds; 0 at the first. */
  failingForMs(active: ActiveDelivery): number {
    const sinceMs = this.#sinceMs.get(active);
    return sinceMs === undefined ? 0 : this.#env.clock.elapsed() - sinceMs;
  }

  /**
   * Keeps a delivery until the end of the backoff.
   *
   * @param repeat Called then in place of another run.
   * @returns The backoff in milliseconds if this call starts it.
   */
  add(active: ActiveDelivery, error: Error, repeat?: () => void): number | undefined {
    const { clock, deadlines, options } = this.#env;
    if (!this.#sinceMs.has(active)) this.#sinceMs.set(active, clock.elapsed());
    this.#waiting.set(active, repeat);
    if (active.run!.reachedHandler && !repeat) {
      const proofMs = MIN_PROOF_MS + 2 * (clock.elapsed() - active.startedAtMs);
      // A recovery that has proved false lifts the bound, so that readiness does not flap.
      const boundMs = clock.elapsed() >= this.#recoversAtMs ? Infinity : MAX_PROOF_MS;
      this.#proofMs = Math.max(this.#proofMs, Math.min(boundMs, proofMs));
    }
    this.#recoversAtMs = Infinity;
    const maxMs = isReadOnly(error.cause) ? MAX_READ_ONLY_WAIT_MS : repeat && MAX_WRITE_BACK_OFF_MS;
    if (this.#timer && this.#timer.atMs <= clock.elapsed() + (maxMs ?? Infinity)) return undefined;
    const waitMs = backOffMs(++this.#rounds, options.random(), maxMs);
    deadlines.remove(this.#timer);
    this.#timer = deadlines.add(waitMs, () => this.#endRound());
    return waitMs;
  }

  /** Notes a write that has succeeded after a failure. The others try again at once, and then after a short backoff. */
  recovered(): void {
    this.#rounds = 0;
    this.#endRound();
  }

  #endRound(): void {
    const waiting = [...this.#waiting];
    this.#clear();
    for (const [, repeat] of waiting) repeat?.();
    this.#runAgain(waiting.flatMap(([active, repeat]) => repeat ? [] : active));
  }

  #clear(): void {
    this.#env.deadlines.remove(this.#timer);
    this.#timer = undefined;
    this.#waiting.clear();
  }

  /** Forgets a delivery that has another outcome, or is lost. After the last one the backoff starts short again. */
  remove(active: ActiveDelivery): void {
    if (this.#sinceMs.size === 0 || !this.#sinceMs.delete(active)) return;
    this.#waiting.delete(active);
    if (this.#sinceMs.size > 0) return;
    this.#clear();
    this.#rounds = this.#proofMs = 0;
    this.#recoversAtMs = Infinity;
  }
}
