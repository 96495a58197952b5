/**
 * Keeps delayed retries in the worker while their queue is near its `max-length`.
 *
 * A retry is a republished _copy_ that waits in a delay queue. If the work queue is full when the
 * copy falls due, RabbitMQ waits three to six minutes before each further try. So `RabbitmqSource`
 * calls `refusalOf` before it publishes a delayed copy. A refusal makes the worker _hold_ the
 * unacknowledged message for the delay, and run the next attempt itself.
 *
 * @module
 */

import { type Clock, type Fault, markFull, type Settlement } from "@bq/core/transport";
import type { Queues } from "./queues.ts";
import type { Management } from "../connecting/management.ts";
import { byteLimitFault } from "./byte_limit.ts";
import type { ResolvedOptions } from "../options.ts";

/** A queue counts as full at this fraction of its limit, as each receive changes its length. */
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
   * Settlements that were already refused. A worker that cannot hold the message sends the same
   * settlement again, and that second try is let through.
   */
  readonly #refused: WeakSet<Settlement> = new WeakSet();

  constructor(queue: string, sources: LengthLimitSetup) {
    const { clock, queues } = sources;
    this.#queue = queue;
    this.#clock = clock;
    this.#getLimit = cached(LIMIT_CACHE_MS, clock, () => fetchLimit(queue, sources));
    this.#getCount = cached(COUNT_CACHE_MS, clock, () => queues.countInTime(queue).catch(() => 0));
  }

  /** Returns an error if the worker should hold the delivery, and then counts it as held. */
  async refusalOf(delivery: object, settlement: Settlement): Promise<Error | undefined> {
    if (!("delayMs" in settlement) || this.#refused.has(settlement)) return undefined;
    const { delayMs } = settlement;
    const nowMs = this.#clock.elapsed();
    const sinceMs = this.#heldSinceMs.get(delivery) ?? nowMs;
    const limit = await this.#getLimit();
    if (limit === Infinity || nowMs + delayMs - sinceMs > MAX_HOLD_MS) return undefined;
    const count = await this.#getCount();
    if (count < FULL_FRACTION * limit) return undefined;
    for (const [held, dueAtMs] of this.#heldUntilMs) {
      if (dueAtMs <= nowMs) this.#heldUntilMs.delete(held);
    }
    if (this.#heldUntilMs.size >= MAX_HELD && !this.#heldUntilMs.has(delivery)) return undefined;
    this.#heldUntilMs.set(delivery, nowMs + delayMs);
    this.#heldSinceMs.set(delivery, sinceMs);
    this.#refused.add(settlement);
    const reason = `'${this.#queue}' has ${count} messages and a max-length of ${limit}`;
    // `true` marks the refusal as a precaution, so the worker does not report a failed write.
    return markFull(new Error(reason), true);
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
  const described = await management?.queue(queue).catch(() => undefined);
  const fault = byteLimitFault(queue, options, described);
  if (fault !== undefined) onByteLimit(fault);
  const { declare } = options;
  const args = described?.arguments ?? (typeof declare === "object" ? declare.arguments : {});
  const policy = described?.effective_policy_definition;
  // With the default overflow, `drop-head`, the queue accepts every copy. The limit from
  // `maxLengthOf` comes from a refused declaration, which does not reveal the overflow. If the
  // overflow is unknown, assume that the queue rejects publishes at that limit.
  const knowsOverflow = described !== undefined || args["x-max-length"] !== undefined;
  const overflow = String(args["x-overflow"] ?? policy?.["overflow"]);
  if (knowsOverflow && !overflow.startsWith("reject-publish")) return Infinity;
  const limits = [args["x-max-length"], policy?.["max-length"], queues.maxLengthOf(queue)];
  return Math.min(...limits.filter((limit) => typeof limit === "number").filter((n) => n >= 0));
}

/** Wraps `load` so that callers share its result for `ttlMs`. */
function cached<T>(ttlMs: number, clock: Clock, load: () => Promise<T>): () => Promise<T> {
  let last: { readonly answer: Promise<T>; readonly untilMs: number } | undefined;
  return () => {
    const nowMs = clock.elapsed();
    if (last === undefined || nowMs >= last.untilMs) {
      last = { answer: load(), untilMs: nowMs + ttlMs };
    }
    return last.answer;
  };
}
