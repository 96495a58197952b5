/**
 * Keeps a part of one of the group's rate limits for a queue in `priority`. The queue has such a
 * _claim_ for each limit without a key.
 *
 * A queue whose messages wait for their key has none ready at the moment when the limit admits
 * starts again, so a lower queue would take them all. After a refusal by this limit, the queue
 * therefore _keeps_ as many starts as its handlers can use in one _span_, minus those that it has had
 * in the last one. Before that it keeps none, or a few messages would reserve a day's quota that
 * nobody exhausts. The span is the limit's period, unless that is long (`MAX_SPAN_MS`).
 *
 * One worker may hold all messages of the higher queue. So under a shared limit, the queue also
 * pauses its _yield limit_, which holds back the lower queues of all workers. With weights, the pause
 * confines the other queues to their shares instead (`limits/quota_shares.ts`).
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { isSharedTotal, type QueueOrder, yieldLimitOf } from "../api/queue_options.ts";
import { rateLimitStoreOf } from "../delivery/companion_link.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { counterNameOf } from "../limits/counters.ts";
import { SlidingWindows } from "../limits/sliding_window.ts";

/** The longest pause of a yield limit, which bounds how long it outlasts the queue's messages. */
const MAX_PAUSE_MS = 2_000;

/**
 * A longer period is claimed only for this long, or for the queue's shortest period if that is
 * longer. A claim on a whole hour's starts would hold up the lower queues for many minutes.
 */
const MAX_SPAN_MS = 60_000;

/** A queue that must leave starts to others looks this often in a span whether there are more. */
const LOOKS_PER_SPAN = 20;
const MIN_LOOK_INTERVAL_MS = 20;

/** The `max` of the window that only counts the queue's own starts. */
const UNLIMITED = Number.MAX_SAFE_INTEGER;

/** Returns a queue's claims. Those of all queues in a group are in the same order. */
export function createRateClaims(env: DeliveryEnvironment, order: QueueOrder): RateClaim[] {
  const limits = order.flow.rateLimits.filter(({ key }) => !key);
  const maxSpanMs = Math.max(MAX_SPAN_MS, Math.min(...limits.map(({ perMs }) => perMs)));
  return limits.map((limit) => new RateClaim(env, order, limit, Math.min(limit.perMs, maxSpanMs)));
}

/** One queue's claim on one rate limit that has no key. Times are by `Clock.elapsed`. */
export class RateClaim {
  readonly #env: DeliveryEnvironment;
  readonly limit: RateLimitOptions;
  /** How often a queue that leaves starts of this limit to others should look for more. */
  readonly lookIntervalMs: number;
  readonly #spanMs: number;
  /** Undefined if no queue of another worker needs to yield. */
  readonly #yieldLimit: RateLimitOptions | undefined;
  readonly #ownStarts: SlidingWindows = new SlidingWindows();
  /** The most messages that have run together in the current span, and in the one before. */
  #peaks = { span: -Infinity, current: 0, previous: 0 };
  #lastStartAtMs = -Infinity;
  /** The queue keeps starts between these two times. */
  #keepsSinceMs = -Infinity;
  #keepsUntilMs = -Infinity;
  /** The end of the last pause that this queue has stored. */
  #pausedUntilMs = -Infinity;

  constructor(
    env: DeliveryEnvironment,
    order: QueueOrder,
    limit: RateLimitOptions,
    spanMs: number,
  ) {
    this.#env = env;
    this.limit = limit;
    this.lookIntervalMs = Math.max(MIN_LOOK_INTERVAL_MS, spanMs / LOOKS_PER_SPAN);
    this.#spanMs = spanMs;
    this.#yieldLimit = isSharedTotal(limit)
      ? yieldLimitOf(env.queue, order, limit.perMs)
      : undefined;
  }

  /** Records a start of `count` messages in one slot. `busySlots` includes that slot. */
  started(count: number, busySlots: number): void {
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
    const { max, perMs } = this.limit;
    const nowMs = this.#env.clock.elapsed();
    const isKeeping = nowMs <= this.#keepsUntilMs;
    if (!isKeeping && !isRefused) return;
    if (!isKeeping) this.#keepsSinceMs = nowMs;
    // An HTTP 429 or a store's outage looks like a full limit. It shows when the limit has room
    // again sooner than its steady rate would give.
    const wasNeverFull = !isRefused && unused > max / 10 && nowMs < this.#keepsSinceMs + perMs / 10;
    if (wasNeverFull) this.#keepsUntilMs = -Infinity;
    else if (isRefused || unused <= max / 2) this.#keepsUntilMs = nowMs + perMs;
  }

  /**
   * Returns the number of messages for which the queue keeps room in the limit.
   *
   * @param meanRunMs How long the queue's handlers usually take, if any has ended.
   * @param meanCost How much of the limit's `max` an average message takes.
   */
  keptStarts(meanRunMs: number | undefined, busySlots: number, meanCost: number): number {
    if (meanRunMs === undefined || this.#env.clock.elapsed() > this.#keepsUntilMs) return 0;
    const { max, perMs } = this.limit;
    const { current, previous } = this.#currentPeaks();
    // The mean knows only the runs that have ended, so it is lowest while long ones fill the slots.
    const youngestRunMs = busySlots > 0 ? this.#env.clock.elapsed() - this.#lastStartAtMs : 0;
    const runMs = Math.max(meanRunMs, youngestRunMs, 1e-3);
    const usable = Math.round(Math.max(current, previous) * this.#spanMs / runMs);
    const admitted = Math.ceil(Math.floor(max / meanCost) * (this.#spanMs / perMs));
    return Math.max(0, Math.min(usable, admitted) - this.#countOwnStarts(0));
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
    const limit = this.#yieldLimit;
    if (limit === undefined) return;
    const { max, perMs } = this.limit;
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

  /** Adds `count` starts, and returns the total of the last span. */
  #countOwnStarts(count: number): number {
    const request = { count, max: UNLIMITED, perMs: this.#spanMs };
    return UNLIMITED - this.#ownStarts.take("", request, this.#env.clock.elapsed()).left;
  }

  #currentPeaks(): { current: number; readonly previous: number } {
    const span = Math.floor(this.#env.clock.elapsed() / this.#spanMs);
    if (span !== this.#peaks.span) {
      const previous = span === this.#peaks.span + 1 ? this.#peaks.current : 0;
      this.#peaks = { span, current: 0, previous };
    }
    return this.#peaks;
  }
}
