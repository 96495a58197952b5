/**
 * Keeps a group's rate limit for a queue in `priority` that the limit has refused.
 *
 * A queue whose messages wait for their key has none ready at the moment when the limit admits
 * starts again, so a lower queue would take them all. After a refusal, the queue therefore claims
 * them for one period, while it has such messages.
 *
 * One worker may hold all messages of the higher queue. So under a shared limit, the queue also
 * pauses its _yield limit_, which the lower queues of all workers ask before each start.
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import { type QueueOrder, yieldLimitOf } from "../api/queue_options.ts";
import { rateLimitStoreOf } from "../delivery/companion_link.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { counterNameOf } from "../flow/rate_limits.ts";

/** The longest pause of a yield limit, which bounds how long it outlasts the queue's messages. */
const MAX_PAUSE_MS = 2_000;

/** One queue's claim on the rate limits that have no key. Times are by `Clock.elapsed`. */
export class RateClaim {
  readonly #env: DeliveryEnvironment;
  readonly #order: QueueOrder;
  /** The shortest period of the limits; Infinity if there is none. */
  readonly #periodMs: number;
  #untilMs = -Infinity;
  #hasTimer = false;
  /** The end of the last pause that this queue has stored. */
  #pausedUntilMs = -Infinity;

  constructor(env: DeliveryEnvironment, order: QueueOrder) {
    this.#env = env;
    this.#order = order;
    const periodsMs = order.flow.rateLimits.flatMap(({ key, perMs }) => key ? [] : perMs);
    this.#periodMs = Math.min(...periodsMs);
  }

  /** True for one period after a refusal. */
  get isActive(): boolean {
    return this.#untilMs > -Infinity && this.#env.clock.elapsed() <= this.#untilMs;
  }

  /**
   * Called while the limit keeps a message of the queue from starting.
   *
   * @param waitMs The time until the limit admits a start again.
   * @param runMs How long the queue's handlers usually take.
   */
  refused(waitMs: number, runMs: number): void {
    const periodMs = this.#periodMs;
    if (periodMs === Infinity) return;
    // Slow handlers would free no key within the period, so the claim ends soon after this wait.
    const forMs = runMs > 2 * periodMs ? Math.min(periodMs, waitMs + periodMs / 5) : periodMs;
    this.#untilMs = Math.max(this.#untilMs, this.#env.clock.elapsed() + forMs);
    if (!this.#hasTimer) this.#wakeAtEnd();
  }

  /** Called while the queue makes use of an active claim. */
  pauseOtherWorkers(): void {
    const { queue, clock, companion } = this.#env;
    const nowMs = clock.elapsed();
    const forMs = Math.ceil(Math.min(MAX_PAUSE_MS, this.#untilMs - nowMs));
    // Extending the pause by less is not worth a call.
    const minGainMs = Math.min(MAX_PAUSE_MS, this.#periodMs) / 10;
    if (forMs <= 0 || nowMs + forMs < this.#pausedUntilMs + minGainMs) return;
    this.#pausedUntilMs = nowMs + forMs;
    const limit = yieldLimitOf(queue, this.#order);
    if (limit === undefined) return;
    const store = limit.shared ? rateLimitStoreOf(companion!) : limit.store;
    // The limits themselves report a failing store.
    callAsPromise(async () => await store?.pause?.(counterNameOf(limit, queue), forMs))
      .catch(() => {});
  }

  /** The lower queues must learn that the claim is over, and no event would tell them. */
  #wakeAtEnd(): void {
    this.#hasTimer = true;
    this.#env.deadlines.at(this.#untilMs + 1, () => {
      this.#hasTimer = false;
      if (this.isActive) this.#wakeAtEnd();
      else this.#env.wake();
    });
  }
}
