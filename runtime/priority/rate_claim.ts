/**
 * Keeps a part of the group's rate limit for a queue in `priority`.
 *
 * A queue whose messages wait for their key has none ready at the moment when the limit admits
 * starts again, so a lower queue would take them all. After a refusal, the queue therefore _keeps_ as
 * many starts as its handlers can use in one period, minus those that it has had in the last one.
 * Before that it keeps none, or a few messages would reserve a day's quota that nobody exhausts.
 *
 * One worker may hold all messages of the higher queue. So under a shared limit, the queue also
 * pauses its _yield limit_, which holds back the lower queues of all workers. With weights, the pause
 * confines the other queues to their shares instead (`flow/quota_shares.ts`).
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { type QueueOrder, yieldLimitOf } from "../api/queue_options.ts";
import { rateLimitStoreOf } from "../delivery/companion_link.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { counterNameOf } from "../flow/counters.ts";
import { SlidingWindows } from "../flow/sliding_window.ts";

/** The longest pause of a yield limit, which bounds how long it outlasts the queue's messages. */
const MAX_PAUSE_MS = 2_000;

/** The `max` of the window that only counts the queue's own starts. */
const UNLIMITED = Number.MAX_SAFE_INTEGER;

/** One queue's claim on the rate limits that have no key. Times are by `Clock.elapsed`. */
export class RateClaim {
  readonly #env: DeliveryEnvironment;
  readonly #order: QueueOrder;
  /** The limit with the shortest period, if there is any. */
  readonly limit: RateLimitOptions | undefined;
  readonly #ownStarts: SlidingWindows = new SlidingWindows();
  /** The most messages that have run together in the current period, and in the one before. */
  #peaks = { period: -Infinity, current: 0, previous: 0 };
  #lastStartAtMs = -Infinity;
  #keepsUntilMs = -Infinity;
  /** The end of the last pause that this queue has stored. */
  #pausedUntilMs = -Infinity;

  constructor(env: DeliveryEnvironment, order: QueueOrder) {
    this.#env = env;
    this.#order = order;
    [this.limit] = order.flow.rateLimits.filter(({ key }) => !key)
      .sort((a, b) => a.perMs - b.perMs);
  }

  /** Records a start of `count` messages in one slot. `busySlots` includes that slot. */
  started(count: number, busySlots: number): void {
    if (this.limit === undefined) return;
    this.#countOwnStarts(count);
    this.#lastStartAtMs = this.#env.clock.elapsed();
    const peaks = this.#currentPeaks();
    peaks.current = Math.max(peaks.current, count * busySlots);
  }

  /**
   * A refusal makes the queue keep starts for one period. The kept starts prevent further refusals,
   * so that period is renewed for as long as half of the limit is in use.
   *
   * @param unused What the limit has left, in its own units.
   */
  observe(isRefused: boolean, unused: number): void {
    const { max, perMs } = this.limit!;
    const nowMs = this.#env.clock.elapsed();
    const isStillScarce = nowMs <= this.#keepsUntilMs && unused <= max / 2;
    if (isRefused || isStillScarce) this.#keepsUntilMs = nowMs + perMs;
  }

  /**
   * Returns the number of messages for which the queue keeps room in the limit.
   *
   * @param meanRunMs How long the queue's handlers usually take, if any has ended.
   * @param meanCost How much of the limit's `max` an average message takes.
   */
  keptStarts(meanRunMs: number | undefined, busySlots: number, meanCost: number): number {
    if (this.limit === undefined || meanRunMs === undefined) return 0;
    if (this.#env.clock.elapsed() > this.#keepsUntilMs) return 0;
    const { max, perMs } = this.limit;
    const { current, previous } = this.#currentPeaks();
    // The mean knows only the runs that have ended, so it is lowest while long ones fill the slots.
    const youngestRunMs = busySlots > 0 ? this.#env.clock.elapsed() - this.#lastStartAtMs : 0;
    const runMs = Math.max(meanRunMs, youngestRunMs, 1e-3);
    const usable = Math.round(Math.max(current, previous) * perMs / runMs);
    return Math.max(0, Math.min(usable, Math.floor(max / meanCost)) - this.#countOwnStarts(0));
  }

  /**
   * Holds up the lower queues of all workers until the limit has the starts that this queue lacks.
   *
   * @param lackingCount What the queue still lacks after `waitMs`, in the limit's own units. Those
   *   are messages unless it has a `cost`.
   * @param waitMs The time until the limit admits a start again.
   * @param meanRunMs How long a handler runs. Infinity keeps it from shortening the pause.
   */
  pauseOtherWorkers(lackingCount: number, waitMs: number, meanRunMs: number): void {
    const { queue, clock, companion } = this.#env;
    const limit = yieldLimitOf(queue, this.#order);
    if (limit === undefined) return;
    const { max, perMs } = this.limit!;
    const nowMs = clock.elapsed();
    // Extending the pause by less is not worth a call, so each pause is that much longer.
    const minGainMs = Math.min(MAX_PAUSE_MS, perMs) / 10;
    const neededMs = waitMs + lackingCount * perMs / max + minGainMs;
    // The queue renews the pause after the wait, or when a handler ends, if it still has messages.
    const untilRenewalMs = waitMs + 2 * meanRunMs + 2 * minGainMs;
    const forMs = Math.ceil(Math.min(MAX_PAUSE_MS, perMs, neededMs, untilRenewalMs));
    if (nowMs + forMs < this.#pausedUntilMs + minGainMs) return;
    this.#pausedUntilMs = nowMs + forMs;
    const store = limit.shared ? rateLimitStoreOf(companion!) : limit.store;
    // The limits themselves report a failing store.
    callAsPromise(async () => await store?.pause?.(counterNameOf(limit, queue), forMs))
      .catch(() => {});
  }

  /** Adds `count` starts, and returns the total of the last period. */
  #countOwnStarts(count: number): number {
    const request = { count, max: UNLIMITED, perMs: this.limit!.perMs };
    return UNLIMITED - this.#ownStarts.take("", request, this.#env.clock.elapsed()).left;
  }

  #currentPeaks(): { current: number; readonly previous: number } {
    const period = Math.floor(this.#env.clock.elapsed() / this.limit!.perMs);
    if (period !== this.#peaks.period) {
      const previous = period === this.#peaks.period + 1 ? this.#peaks.current : 0;
      this.#peaks = { period, current: 0, previous };
    }
    return this.#peaks;
  }
}
