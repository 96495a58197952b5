/**
 * Keeps retries out of the delay queues while their work queue is nearly full. A delay queue takes the copy, but when
 * the work queue refuses it later, RabbitMQ waits three to six minutes before each further try.
 *
 * @module
 */

import { type Clock, type Fault, markFull, type Settlement } from "@bq/core/transport";
import type { Queues } from "./queues.ts";
import type { Management } from "../connecting/management.ts";
import { byteLimitFault } from "./byte_limit.ts";
import type { ResolvedOptions } from "../options.ts";

/** From this share of its limit a queue counts as full, because its length swings with each receive. */
const FULL_SHARE = 3 / 4;

/** The longest time for which one delivery is kept out, in milliseconds. It is far below the broker's `consumer_timeout`. */
const MAX_KEPT_MS = 600_000;

/** The most copies that are kept out at a time. More would stop the worker, which is worse than a late retry. */
const MAX_KEPT = 500;

/** The times for which a limit and a count are used again, in milliseconds. */
const LIMIT_AGE_MS = 60_000;
const COUNT_AGE_MS = 1_000;

/** The sources of a limit and of a count. */
export interface LengthSources {
  readonly options: ResolvedOptions;
  readonly queues: Queues;
  readonly management: Management | undefined;
  readonly clock: Clock;
  /** Reports a limit in bytes, which cannot be watched. */
  onByteLimit(fault: Fault): void;
}

/** The `max-length` of one queue. Without a known limit, it makes no call over AMQP. */
export class LengthLimit {
  readonly #queue: string;
  readonly #clock: Clock;
  readonly #limit: () => Promise<number>;
  readonly #count: () => Promise<number>;
  /** The deliveries that are kept out, and the time at which each is due, by `Clock.elapsed`. */
  readonly #kept: Map<object, number> = new Map();
  /** The first refusal of each delivery, by `Clock.elapsed`. */
  readonly #sinceMs: WeakMap<object, number> = new WeakMap();
  /** A worker that cannot keep a message sends the same settlement again, which then passes. */
  readonly #refused: WeakSet<Settlement> = new WeakSet();

  constructor(queue: string, sources: LengthSources) {
    const { clock, queues } = sources;
    this.#queue = queue;
    this.#clock = clock;
    this.#limit = remembered(LIMIT_AGE_MS, clock, () => limitOf(queue, sources));
    this.#count = remembered(COUNT_AGE_MS, clock, () => queues.countInTime(queue).catch(() => 0));
  }

  /** Returns the refusal of a delayed copy, if it had better wait in the worker. */
  async refusalOf(delivery: object, settlement: Settlement): Promise<Error | undefined> {
    if (!("delayMs" in settlement) || this.#refused.has(settlement)) return undefined;
    const { delayMs } = settlement;
    const nowMs = this.#clock.elapsed();
    const sinceMs = this.#sinceMs.get(delivery) ?? nowMs;
    const limit = await this.#limit();
    if (limit === Infinity || nowMs + delayMs - sinceMs > MAX_KEPT_MS) return undefined;
    const count = await this.#count();
    if (count < FULL_SHARE * limit) return undefined;
    for (const [one, dueAtMs] of this.#kept) if (dueAtMs <= nowMs) this.#kept.delete(one);
    if (this.#kept.size >= MAX_KEPT && !this.#kept.has(delivery)) return undefined;
    this.#kept.set(delivery, nowMs + delayMs);
    this.#sinceMs.set(delivery, sinceMs);
    this.#refused.add(settlement);
    const reason = `'${this.#queue}' has ${count} messages and a max-length of ${limit}`;
    return markFull(new Error(reason), true);
  }
}

/** Returns the lowest known limit at which the queue may refuse a copy. It never rejects. Only the management API shows a policy. */
async function limitOf(
  queue: string,
  { options, queues, management, onByteLimit }: LengthSources,
): Promise<number> {
  const described = await management?.queue(queue).catch(() => undefined);
  const fault = byteLimitFault(queue, options, described);
  if (fault !== undefined) onByteLimit(fault);
  const { declare } = options;
  const given = described?.arguments ?? (typeof declare === "object" ? declare.arguments : {});
  const policy = described?.effective_policy_definition;
  // With the default, `drop-head`, the queue takes every copy. A limit that a refusal has named comes without its overflow.
  const knowsOverflow = described !== undefined || given["x-max-length"] !== undefined;
  const overflow = String(given["x-overflow"] ?? policy?.["overflow"]);
  if (knowsOverflow && !overflow.startsWith("reject-publish")) return Infinity;
  const limits = [given["x-max-length"], policy?.["max-length"], queues.maxLengthOf(queue)];
  return Math.min(...limits.filter((limit) => typeof limit === "number").filter((n) => n >= 0));
}

/** Shares the answer of `ask` for `ageMs` milliseconds. */
function remembered<T>(ageMs: number, clock: Clock, ask: () => Promise<T>): () => Promise<T> {
  let last: { readonly answer: Promise<T>; readonly untilMs: number } | undefined;
  return () => {
    const nowMs = clock.elapsed();
    if (last === undefined || nowMs >= last.untilMs) {
      last = { answer: ask(), untilMs: nowMs + ageMs };
    }
    return last.answer;
  };
}
