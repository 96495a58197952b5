/**
 * Paces a worker's deliveries while a dependency of a plugin or handler, such as a database, fails.
 *
 * `OutageWaits` adds each delivery that the outage has failed. The deliveries share one backoff
 * timer, so that each _round_ of waiting emits a single event. When the timer fires, most run
 * again. If a handler has already succeeded, only its _last write_ is repeated, such as an
 * idempotency record.
 *
 * A handler may take a long time, so the worker does not wait for it to return. Recovery is assumed
 * once a repeated handler has run for the _proof time_, which grows with the failed runs' duration.
 *
 * The backoff doubles from 100 ms up to 30 s. Waiting deliveries keep their leases, and usually
 * their slots, so the worker stops receiving when all its handlers are backing off. A delivery is
 * requeued on shutdown, before the broker would time out, or after 30 s in `consume`. A webhook
 * cannot wait, so it asks the sender to retry in 10 s.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../../internal/util/sql_errors.ts";
import { backOffMs } from "../../internal/util/timeouts.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The usual bounds of the proof time. */
const MIN_PROOF_MS = 2_000;
const MAX_PROOF_MS = 30_000;

/** Maximum backoff while a last write waits. Its next try must precede a shutdown's deadline. */
const MAX_WRITE_BACK_OFF_MS = 5_000;

/** The backoff of one worker. Times come from `Clock.elapsed`. */
export class OutageBackOff {
  readonly #env: DeliveryEnvironment;
  readonly #runAgain: (deliveries: ActiveDelivery[]) => void;
  /** When each delivery first failed. The entry remains while it runs again, until `remove`. */
  readonly #failingSinceMs: Map<ActiveDelivery, number> = new Map();
  /** The deliveries that wait for the timer. The value, if set, repeats a failed last write. */
  readonly #waitingDeliveries: Map<ActiveDelivery, (() => void) | undefined> = new Map();
  /** The proof time. It is 0 if only plugins have failed, as reaching a handler then suffices. */
  #proofMs = 0;
  /** When the dependency counts as recovered; Infinity until a new run reaches its handler. */
  #recoversAtMs = Infinity;
  #roundCount = 0;
  #timer: Deadline | undefined;

  /** @param runAgain Gets the deliveries that must run again, at the end of each round. */
  constructor(env: DeliveryEnvironment, runAgain: (deliveries: ActiveDelivery[]) => void) {
    this.#env = env;
    this.#runAgain = runAgain;
  }

  /** True from a failure until recovery is assumed, or the last failed delivery is removed. */
  get active(): boolean {
    return this.#failingSinceMs.size > 0 &&
      (this.#waitingDeliveries.size > 0 || this.#env.clock.elapsed() < this.#recoversAtMs);
  }

  /** Starts the proof time, if the delivery whose handler is being called has failed before. */
  noteHandlerStart(active: ActiveDelivery): void {
    if (this.#failingSinceMs.size === 0 || !this.#failingSinceMs.has(active)) return;
    this.#recoversAtMs = Math.min(this.#recoversAtMs, this.#env.clock.elapsed() + this.#proofMs);
  }

  /** Returns the time since a delivery's first failure, or 0 if it has not been added. */
  failingForMs(active: ActiveDelivery): number {
    const sinceMs = this.#failingSinceMs.get(active);
    return sinceMs === undefined ? 0 : this.#env.clock.elapsed() - sinceMs;
  }

  /**
   * Keeps a delivery until the end of the round.
   *
   * @param repeatWrite Called at that time, instead of running the delivery again.
   * @returns The backoff in milliseconds, or undefined if the delivery joins a round in progress.
   */
  add(active: ActiveDelivery, error: Error, repeatWrite?: () => void): number | undefined {
    const { clock, deadlines, options } = this.#env;
    if (!this.#failingSinceMs.has(active)) this.#failingSinceMs.set(active, clock.elapsed());
    this.#waitingDeliveries.set(active, repeatWrite);
    if (active.run!.reachedHandler && !repeatWrite) {
      const proofMs = MIN_PROOF_MS + 2 * (clock.elapsed() - active.startedAtMs);
      // If recovery was assumed too early, lift the maximum, so that readiness does not flap.
      const maxProofMs = clock.elapsed() >= this.#recoversAtMs ? Infinity : MAX_PROOF_MS;
      this.#proofMs = Math.max(this.#proofMs, Math.min(maxProofMs, proofMs));
    }
    this.#recoversAtMs = Infinity;
    const maxBackOffMs = isReadOnly(error.cause)
      ? MAX_READ_ONLY_WAIT_MS
      : repeatWrite && MAX_WRITE_BACK_OFF_MS;
    // Join the current round, unless its timer would fire too late for this delivery.
    if (this.#timer && this.#timer.atMs <= clock.elapsed() + (maxBackOffMs ?? Infinity)) {
      return undefined;
    }
    this.#roundCount++;
    const waitMs = backOffMs(this.#roundCount, options.random(), maxBackOffMs);
    deadlines.remove(this.#timer);
    this.#timer = deadlines.add(waitMs, () => this.#endRound());
    return waitMs;
  }

  /** Called when a repeated write succeeds. Resets the backoff, and lets the others try now. */
  recovered(): void {
    this.#roundCount = 0;
    this.#endRound();
  }

  #endRound(): void {
    const roundEntries = [...this.#waitingDeliveries];
    this.#clearRound();
    for (const [, repeatWrite] of roundEntries) repeatWrite?.();
    this.#runAgain(roundEntries.flatMap(([active, repeatWrite]) => repeatWrite ? [] : active));
  }

  #clearRound(): void {
    this.#env.deadlines.remove(this.#timer);
    this.#timer = undefined;
    this.#waitingDeliveries.clear();
  }

  /** Forgets a delivery that has left the outage or is lost. The last one resets the backoff. */
  remove(active: ActiveDelivery): void {
    if (this.#failingSinceMs.size === 0 || !this.#failingSinceMs.has(active)) return;
    this.#failingSinceMs.delete(active);
    this.#waitingDeliveries.delete(active);
    if (this.#failingSinceMs.size > 0) return;
    this.#clearRound();
    this.#proofMs = 0;
    this.#roundCount = 0;
    this.#recoversAtMs = Infinity;
  }
}
