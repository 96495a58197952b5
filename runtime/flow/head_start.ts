/**
 * Lets a worker receive a few messages before a rate limit admits them.
 *
 * A limit regains a start one period after it was used. So the time that a worker needs to get a
 * message ready adds to every period, and wastes that part of the quota. Two things take long:
 *
 * - The round trips to a distant broker or companion. The worker then keeps as many refused messages
 *   as the limit admits in that time, and `PermitWaits` gets their permits in advance.
 * - Finding out again that a higher queue of `priority` is empty. That queue keeps one receive open.
 *
 * @module
 */

import { RoundTrip } from "../../internal/util/round_trip.ts";
import { isYieldLimit } from "../api/queue_options.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Backlog } from "./backlog.ts";
import type { Gate } from "./gate.ts";
import type { RateLimits } from "./rate_limits.ts";

/** Round trips that take less than this part of a limit's period need no head start. */
const TOLERATED_FRACTION = 0.04;

/** A receive that takes longer has waited for a message. */
const MAX_RECEIVE_MS = 250;

/** The queue's place in `priority`, as its head start sees it. */
interface WatchingSeat {
  readonly isDrained: boolean;
}

export class HeadStart {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #backlog: Backlog;
  readonly #seat: WatchingSeat | undefined;
  readonly #receive: RoundTrip = new RoundTrip();

  constructor(env: DeliveryEnvironment, gate: Gate, backlog: Backlog, seat?: WatchingSeat) {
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
    const isWatching = this.#seat?.isDrained === true && this.#backlog.size === 0;
    const count = this.#startsWhileGettingReady(limits);
    if (count === 0 && !isWatching) return 0;
    const { left, waitMs } = limits.allowance();
    // A message that cannot wait in the worker would go back to the broker, and the next one too.
    if (limits.failure || (waitMs > maxLocalDelayMs && waitMs < Infinity)) return 0;
    const room = count && count - this.#backlog.limitWaits.countWithoutKey;
    return Math.max(room, Number(isWatching && left === 0));
  }

  /** Returns how many messages the limits admit in the time that it takes to get one ready. */
  #startsWhileGettingReady(limits: RateLimits): number {
    // A message may need one permit after the other.
    const readyMs = this.#receive.ms + 2 * (this.#backlog.permits?.holder?.gainMs ?? 0);
    let count = Infinity;
    for (const limit of limits.options) {
      const { key, max, perMs } = limit;
      if (key || isYieldLimit(limit) || readyMs < TOLERATED_FRACTION * perMs) continue;
      count = Math.min(count, readyMs / perMs * max / limits.meanCostOf(limit));
    }
    return count === Infinity ? 0 : Math.ceil(count);
  }
}
