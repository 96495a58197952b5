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

/** The longest pause of a yield limit. The lower queues wait this long after the last refusal. */
const MAX_PAUSE_MS = 2_000;

/** One queue's claim on the rate limits that have no key. Times are by `Clock.elapsed`. */
export class RateClaim {
  readonly #env: DeliveryEnvironment;
  readonly #order: QueueOrder;
  /** The shortest period of the limits; Infinity if there is none. */
  readonly #periodMs: number;
  #untilMs = -Infinity;
  #hasTimer = false;
  #pausesAgainAtMs = -Infinity;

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

  /** Called while the limit keeps a message of the queue from starting. */
  refused(): void {
    if (this.#periodMs === Infinity) return;
    this.#untilMs = this.#env.clock.elapsed() + this.#periodMs;
    if (!this.#hasTimer) this.#wakeAtEnd();
  }

  /** Called while the queue makes use of an active claim. */
  pauseOtherWorkers(): void {
    const { queue, clock, companion } = this.#env;
    if (clock.elapsed() < this.#pausesAgainAtMs) return;
    const limit = yieldLimitOf(queue, this.#order);
    const store = limit?.shared ? rateLimitStoreOf(companion!) : limit?.store;
    const forMs = Math.min(MAX_PAUSE_MS, Math.ceil(1.25 * this.#periodMs));
    this.#pausesAgainAtMs = store ? clock.elapsed() + forMs / 5 : Infinity;
    // The limits themselves report a failing store.
    callAsPromise(async () => await store?.pause?.(`${limit!.name}/${limit!.perMs}`, forMs))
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
