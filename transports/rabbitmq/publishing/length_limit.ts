/**
 * Keeps delayed retries in the worker while their queue is near its `max-length`.
 *
 * A retry is a republished _copy_ that waits in a delay queue. If the work queue is full when the
 * copy falls due, RabbitMQ waits three to six minutes before each further try. So `RabbitmqSource`
 * calls `tryHold` before it publishes a delayed copy. A refusal makes the worker _hold_ the
 * unacknowledged message for the delay, and run the next attempt itself.
 *
 * The broker's wait depends on `dead_letter_worker_publisher_confirm_timeout` (180 s). Once 32
 * refused messages are waiting, they block their whole delay queue.
 *
 * @module
 */

import { type Clock, type Fault, markRefusal, type Settlement } from "@bq/core/transport";
import type { Queues } from "./queues.ts";
import type { Management } from "../connecting/management.ts";
import { byteLimitFault } from "./byte_limit.ts";
import type { ResolvedOptions } from "../options.ts";

/** A queue counts as full from this fraction of its limit, as each receive changes its length. */
const FULL_FRACTION = 3 / 4;

/** The longest total hold of one delivery. It is far below the broker's `consumer_timeout`. */
const MAX_HOLD_MS = 600_000;

/** Holding more deliveries than this would stall the worker, which is worse than a late retry. */
const MAX_HELD = 500;

const LIMIT_CACHE_MS = 60_000;
const COUNT_CACHE_MS = 1_000;

export interface LengthLimitSetup {
  readonly options: ResolvedOptions;
  readonly queues: Queues;
  readonly management: Management | undefined;
  readonly clock: Clock;
  /** Called if the queue has a limit in bytes, which this class cannot watch. */
  onByteLimit(fault: Fault): void;
}

/** Watches the `max-length` of one queue. It makes no AMQP request unless a limit is known. */
export class LengthLimit {
  readonly #queue: string;
  readonly #clock: Clock;
  readonly #getLimit: () => Promise<number>;
  readonly #getCount: () => Promise<number>;
  /** When each held delivery is due, by `Clock.elapsed`. */
  readonly #heldUntilMs: Map<object, number> = new Map();
  /** When each delivery was first held, by `Clock.elapsed`. */
  readonly #heldSinceMs: WeakMap<object, number> = new WeakMap();
  /**
   * The retries and releases that `tryHold` has already refused. A worker that cannot hold the
   * message submits the same settlement again, and that second try is let through.
   */
  readonly #refusedSettlements: WeakSet<Settlement> = new WeakSet();

  constructor(queue: string, setup: LengthLimitSetup) {
    const { clock, queues } = setup;
    this.#queue = queue;
    this.#clock = clock;
    this.#getLimit = cached(LIMIT_CACHE_MS, clock, () => fetchLimit(queue, setup));
    this.#getCount = cached(COUNT_CACHE_MS, clock, () => queues.countInTime(queue).catch(() => 0));
  }

  /** Returns an error if the worker should hold the delivery, and then counts it as held. */
  async tryHold(delivery: object, settlement: Settlement): Promise<Error | undefined> {
    if (!("delayMs" in settlement) || this.#refusedSettlements.has(settlement)) return undefined;
    const { delayMs } = settlement;
    const nowMs = this.#clock.elapsed();
    const firstHeldAtMs = this.#heldSinceMs.get(delivery) ?? nowMs;
    const limit = await this.#getLimit();
    if (limit === Infinity || nowMs + delayMs - firstHeldAtMs > MAX_HOLD_MS) return undefined;
    const count = await this.#getCount();
    if (count < FULL_FRACTION * limit) return undefined;
    for (const [heldDelivery, dueAtMs] of this.#heldUntilMs) {
      if (dueAtMs <= nowMs) this.#heldUntilMs.delete(heldDelivery);
    }
    if (this.#heldUntilMs.size >= MAX_HELD && !this.#heldUntilMs.has(delivery)) return undefined;
    this.#heldUntilMs.set(delivery, nowMs + delayMs);
    this.#heldSinceMs.set(delivery, firstHeldAtMs);
    this.#refusedSettlements.add(settlement);
    const reason =
      `'${this.#queue}' is full or nearly full (${count} messages, max-length ${limit})`;
    return markRefusal(new Error(reason), "nearlyFull");
  }
}

/**
 * Returns the lowest known length at which the queue may reject a copy, or `Infinity`. A limit in a
 * policy is visible only through the management API. Never rejects.
 */
async function fetchLimit(
  queue: string,
  { options, queues, management, onByteLimit }: LengthLimitSetup,
): Promise<number> {
  const description = await management?.queue(queue).catch(() => undefined);
  const fault = byteLimitFault(queue, options, description);
  if (fault !== undefined) onByteLimit(fault);
  const { declare } = options;
  const args = description?.arguments ?? (typeof declare === "object" ? declare.arguments : {});
  const policy = description?.effective_policy_definition;
  // With the default overflow mode, `drop-head`, the queue accepts every copy. But `maxLengthOf`
  // learns its limit from a refused declaration, which does not reveal the mode. If the mode is
  // unknown, assume that the queue rejects publishes at that limit.
  const isOverflowKnown = description !== undefined || args["x-max-length"] !== undefined;
  const overflow = String(args["x-overflow"] ?? policy?.["overflow"]);
  if (isOverflowKnown && !overflow.startsWith("reject-publish")) return Infinity;
  const limits = [args["x-max-length"], policy?.["max-length"], queues.maxLengthOf(queue)];
  return Math.min(...limits.filter((limit) => typeof limit === "number").filter((n) => n >= 0));
}

/** Wraps `load` so that callers share its result for `ttlMs`. */
function cached<T>(ttlMs: number, clock: Clock, load: () => Promise<T>): () => Promise<T> {
  let entry: { readonly answer: Promise<T>; readonly untilMs: number } | undefined;
  return () => {
    const nowMs = clock.elapsed();
    if (entry === undefined || nowMs >= entry.untilMs) {
      entry = { answer: load(), untilMs: nowMs + ttlMs };
    }
    return entry.answer;
  };
}
