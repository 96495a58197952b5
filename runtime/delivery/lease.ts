/**
 * Renews the _lease_ of one delivery, and reports its loss. A lease is the time for which the
 * broker reserves a message for this worker, like the visibility timeout of SQS.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { asError } from "../../core/thrown.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Delivery, Subscription } from "../../transports/kit/transport.ts";

/** Minimum wait between two tries to extend a lease, unless the lease expires sooner. */
const MIN_EXTEND_INTERVAL_MS = 20;

interface LeasedDelivery {
  readonly delivery: Delivery;
  readonly subscription: Subscription;
  readonly arrivedAtMs: number;
}

/**
 * Extends a lease whenever half of its remaining time has passed, and tries again after a failure.
 * If the transport cannot extend leases, it only reports the expiry.
 */
export class LeaseKeeper {
  readonly #leasedDelivery: LeasedDelivery;
  readonly #clock: Clock;
  readonly #deadlines: Deadlines;
  readonly #onLost: (error?: Error) => void;
  /** When the lease expires, by `Clock.elapsed`; Infinity if it never does. */
  #expiresAtMs: number;
  #timer: Deadline | undefined;
  /** Incremented by `start` and `stop`, so that earlier timers and broker replies are ignored. */
  #generation = 0;
  /** The error of the last extension, if that failed. It is passed to `onLost`. */
  #extendError: Error | undefined;

  constructor(
    leasedDelivery: LeasedDelivery,
    { clock, deadlines }: { readonly clock: Clock; readonly deadlines: Deadlines },
    onLost: (error?: Error) => void,
  ) {
    this.#leasedDelivery = leasedDelivery;
    this.#clock = clock;
    this.#deadlines = deadlines;
    this.#onLost = onLost;
    this.#expiresAtMs = toElapsedMs(leasedDelivery.delivery.leaseUntilMs ?? Infinity, clock);
    this.start(leasedDelivery.arrivedAtMs);
  }

  /** True if the lease has expired, according to the worker's clock. */
  get over(): boolean {
    return this.#clock.elapsed() >= this.#expiresAtMs;
  }

  /** Schedules the next extension. It may also be called after `stop`, to resume renewing. */
  start(nowMs: number = this.#clock.elapsed()): void {
    // An extension may have made the lease endless, so cancel the timer for its previous expiry.
    if (this.#expiresAtMs === Infinity) return this.stop();
    this.#generation++;
    const generation = this.#generation;
    const remainingMs = this.#expiresAtMs - nowMs;
    // A transport without `extend` cannot renew a lease, so the timer only detects the expiry.
    const wakeAtMs = this.#leasedDelivery.subscription.extend === undefined
      ? this.#expiresAtMs
      : nowMs + Math.max(remainingMs / 2, Math.min(remainingMs, MIN_EXTEND_INTERVAL_MS));
    this.#setTimer(wakeAtMs, () => {
      if (generation !== this.#generation) return;
      if (this.over) return this.#reportLoss();
      this.#extend(generation);
    });
  }

  /** Stops renewing. An extension in flight no longer reports a loss, or prolongs the lease. */
  stop(): void {
    this.#generation++;
    this.#deadlines.remove(this.#timer);
    this.#timer = undefined;
  }

  #setTimer(atMs: number, callback: () => void): void {
    this.#deadlines.remove(this.#timer);
    this.#timer = this.#deadlines.at(atMs, callback);
  }

  #extend(generation: number): void {
    // The broker may never answer. The lease is then lost when it expires.
    this.#setTimer(this.#expiresAtMs, () => {
      if (generation === this.#generation) this.#reportLoss();
    });
    const onFailure = (error: unknown): void => {
      if (generation !== this.#generation) return;
      this.#extendError = asError(error);
      if (this.over) this.#reportLoss();
      else this.start();
    };
    const { delivery, subscription } = this.#leasedDelivery;
    callAsPromise(() => subscription.extend!(delivery)).then((newExpiryMs) => {
      // Null means that the lease has already been lost. That still counts if renewing is resumed.
      if (newExpiryMs === null) {
        this.#expiresAtMs = Math.min(this.#expiresAtMs, this.#clock.elapsed());
      }
      if (generation !== this.#generation) return;
      if (newExpiryMs === null) return this.#reportLoss();
      this.#extendError = undefined;
      this.#expiresAtMs = toElapsedMs(newExpiryMs, this.#clock);
      this.start();
    }, onFailure);
  }

  #reportLoss(): void {
    this.stop();
    this.#onLost(this.#extendError);
  }
}

/** Converts a lease's expiry from Unix time to `Clock.elapsed`, which clock changes do not move. */
function toElapsedMs(unixTimeMs: number, clock: Clock): number {
  return unixTimeMs - clock.now() + clock.elapsed();
}
