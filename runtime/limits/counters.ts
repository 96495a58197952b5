/**
 * The terms that the parts of a queue's rate limits share: which _counter_ a delivery is charged to,
 * how much, and why it may be refused.
 *
 * A limit counts under a _name_: `<limit or queue name>/<perMs>`, followed by `/<key>` if it has a
 * key function.
 *
 * @module
 */

import type { RateLimitOptions } from "../api/flow_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";

export interface Refusal {
  readonly limit: RateLimitOptions;
  /** The name of the counter, or of the pause, that has refused the delivery. */
  readonly name: string;
  /** The time until the limit grants a start again. */
  readonly waitMs: number;
  /** True if the delivery's key is paused after an HTTP 429. */
  readonly isPause?: true;
  /** The number of starts that the limit has available when the pause ends. */
  readonly unused?: number | undefined;
  /**
   * Set if the remaining starts are reserved but not yet counted, so that the wait is unknown. It
   * resolves when one of them is released, or the last is counted.
   */
  readonly undecided?: Promise<void> | undefined;
  /** The number of starts that the delivery counts as, if the limit has a `cost`. */
  readonly cost?: number | undefined;
  /** Set if that cost does not fit, or must wait for another message's turn. */
  readonly shortage?: Shortage;
}

/** How a delivery waits until its cost fits. See `cost_turns.ts`. */
export interface Shortage {
  /** When to try again. It is before `waitMs` if the delivery must claim or renew its turn. */
  readonly retryMs: number;
  /** True if the delivery costs far more than the queue's average. */
  readonly isCostly: boolean;
  /** True if other messages are held back for this one. */
  readonly hasTurn: boolean;
}

export type Refuse = (active: ActiveDelivery, refusal: Refusal) => void;

/** A limit, its index in a `Placement`'s keys and costs, and its name without a key. */
export interface Counter {
  readonly limit: RateLimitOptions;
  readonly index: number;
  /** Such as `partner/1000`. Stores keep their counters under names that begin with it. */
  readonly name: string;
}

/** Returns the name under which a limit counts, locally or in its store. */
export function counterNameOf({ name, perMs }: RateLimitOptions, queue: string): string {
  return `${name ?? queue}/${perMs}`;
}

/** Returns the number of starts that a delivery counts as. */
export function costOf({ index }: Counter, { placement }: ActiveDelivery): number {
  return placement.limitCosts?.[index] ?? 1;
}

/**
 * Returns the name of a delivery's counter, even if the delivery is free. Returns undefined if it has
 * no key for this limit, no handler will run, or only its `onFinalFailure` hook is left to run.
 */
export function keyedNameFor(
  { limit, index, name }: Counter,
  { placement: { limitKeys }, finalFailure }: ActiveDelivery,
): string | undefined {
  if (limitKeys === undefined || finalFailure) return undefined;
  if (!limit.key) return name;
  return limitKeys[index] === undefined ? undefined : `${name}/${limitKeys[index]}`;
}

/** Returns the name under which a delivery is counted, or undefined if it is exempt or free. */
export function counterNameFor(counter: Counter, active: ActiveDelivery): string | undefined {
  return costOf(counter, active) > 0 ? keyedNameFor(counter, active) : undefined;
}
