/**
 * Lets a worker receive a few messages before a rate limit admits them.
 *
 * A limit regains a start one period after it was used. So the time that a worker needs to get a
 * message ready adds to every period, and wastes that part of the quota. Two things take long:
 *
 * - The round trips to a distant broker or companion. The worker then keeps as many refused messages
 *   as the limit admits in that time, and `PermitWaits` gets their permits in advance.
 * - Finding out again that a higher queue of `priority` is empty. That queue then receives early.
 *
 * @module
 */

import { RoundTrip } from "../../internal/util/round_trip.ts";
import { isYieldLimit } from "../api/queue_options.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Backlog } from "./backlog.ts";
import type { Gate } from "./gate.ts";
import type { RateLimits } from "../limits/rate_limits.ts";

/** What takes less than this part of a limit's period needs no head start. */
const TOLERATED_FRACTION = 0.04;

/** A receive that takes longer has waited for a message. */
const MAX_RECEIVE_MS = 250;

/**
 * A worker receives at most this long before a limit's wait is over. Another worker might start the
 * message sooner, and on SQS a shutdown would cost it a delivery.
 */
const MAX_EARLY_MS = 1_500;

/** The queue's place in `priority`, as its head start sees it. */
interface GuessingSeat {
  readonly guessMs: number;
}

export class HeadStart {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #backlog: Backlog;
  readonly #seat: GuessingSeat | undefined;
  readonly #receive: RoundTrip = new RoundTrip();

  constructor(env: DeliveryEnvironment, gate: Gate, backlog: Backlog, seat?: GuessingSeat) {
    this.#env = env;
    this.#gate = gate;
    this.#backlog = backlog;
    this.#seat = seat;
  }

  /** Records the duration of a receive that returned messages. */
  received(durationMs: number): void {
    if (this.#gate.limits && durationMs <= MAX_RECEIVE_MS) this.#receive.record(durationMs);
  }

  /** How many more messages the worker may receive beyond what the limits admit now. */
  get room(): number {
    const { limits, paused } = this.#gate;
    const { mode, options: { retry: { maxLocalDelayMs } } } = this.#env;
    // A worker that stops at an empty queue should not hold messages that it may have to return.
    if (limits === undefined || paused !== undefined || mode.endsWithQueue) return 0;
    const count = this.#countFor(this.#roundTripsMs, limits);
    const mustWatch = this.#backlog.size === 0 && this.#countFor(this.#seat?.guessMs, limits) > 0;
    if (count === 0 && !mustWatch) return 0;
    const { left, waitMs } = limits.allowance();
    // A message that cannot wait in the worker would go back to the broker, and the next one too.
    const isTooEarly = waitMs > Math.min(MAX_EARLY_MS, maxLocalDelayMs) && waitMs < Infinity;
    if (limits.failure || isTooEarly) return 0;
    return Math.max(count - this.#backlog.heldUp, Number(mustWatch && left === 0));
  }

  /** The time from asking for a message until it has its permits. */
  get #roundTripsMs(): number {
    const { leadMs } = this.#backlog.permits ?? { leadMs: 0 };
    // Further messages would only take permits from other workers.
    return leadMs === undefined ? 0 : this.#receive.ms + leadMs;
  }

  /** Returns how many messages the limits admit in `durationMs`, or 0 if that is too short to matter. */
  #countFor(durationMs: number | undefined, limits: RateLimits): number {
    if (!durationMs) return 0;
    let count = Infinity;
    for (const limit of limits.options) {
      const { key, max, perMs } = limit;
      if (key || isYieldLimit(limit) || durationMs < TOLERATED_FRACTION * perMs) continue;
      count = Math.min(count, durationMs / perMs * max / limits.meanCostOf(limit));
    }
    return count === Infinity ? 0 : Math.ceil(count);
  }
}
