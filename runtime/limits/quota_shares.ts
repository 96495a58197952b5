/**
 * Divides the shared limits without a key by the weights of `priority`, among the queues of all
 * workers. The limits of each period form one _quota_, which is divided by itself:
 *
 * 1. A queue that is short of starts signals it by pausing its _yield limit_ (`rate_claim.ts`). The
 *    other queues read that limit as a guard (`charges.ts`). If it refuses, they remember the pause
 *    and book again without the guard.
 * 2. Each start also counts in its queue's _share window_. While other queues signal, that window's
 *    `max` is this queue's weighted part of the capacity. Otherwise the window has no limit.
 *
 * All this is skipped while the quota is plentiful, because it costs a custom store further calls.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { UNREACHABLE_MAX, yieldLimitFor } from "../api/queue_options.ts";
import type { Charge, SharedCounter } from "./charges.ts";
import { counterNameOf, type Refusal } from "./counters.ts";

/** One queue's shares of all quotas. */
export class QuotaShares {
  readonly #shares: readonly Share[];

  /** @param counters The shared limits without a key, in the user's order. */
  constructor(
    queue: string,
    weights: ReadonlyMap<string, number>,
    counters: readonly SharedCounter[],
    clock: Clock,
  ) {
    const quotas = Map.groupBy(counters, ({ limit }) => limit.perMs);
    this.#shares = [...quotas.values()].map((quota) => new Share(queue, weights, quota, clock));
  }

  /**
   * Returns how much longer a share stays used up, or 0.
   *
   * @param only Counts only a share whose last refusal has named this limit.
   */
  waitMs(only?: RateLimitOptions): number {
    return this.#shares.reduce((waitMs, share) => Math.max(waitMs, share.waitMs(only)), 0);
  }

  isGuard(charge: Charge): boolean {
    return this.#shares.some((share) => share.isGuard(charge));
  }

  /** Returns what a start needs besides the limits themselves. */
  charges(includesGuards: boolean): Charge[] {
    return this.#shares.flatMap((share) => share.charges(includesGuards));
  }
}

/** One queue's share of one quota. */
class Share {
  /** The quota's limits. The first gives the share its store and its name. */
  readonly #counters: readonly SharedCounter[];
  readonly #clock: Clock;
  readonly #weight: number;
  /** The other queues' weights, by the name of their yield limit. */
  readonly #otherWeights: Map<string, number> = new Map();
  readonly #shareName: string;
  /** The window that counts the starts of all queues, to find their mean cost. */
  readonly #allStartsName: string;
  #lastRefusal: { readonly limit: RateLimitOptions; readonly untilMs: number } | undefined;

  constructor(
    queue: string,
    weights: ReadonlyMap<string, number>,
    counters: readonly SharedCounter[],
    clock: Clock,
  ) {
    const nameOf = (owner: string): string =>
      counterNameOf(yieldLimitFor(counters[0]!.limit, owner), queue);
    this.#counters = counters;
    this.#clock = clock;
    this.#weight = weights.get(queue)!;
    for (const [other, weight] of weights) {
      if (other !== queue) this.#otherWeights.set(nameOf(other), weight);
    }
    this.#shareName = nameOf(`${queue}>share`);
    this.#allStartsName = nameOf(">starts");
  }

  /** Returns 0 or less if the share is not used up. */
  waitMs(only?: RateLimitOptions): number {
    const refusal = this.#lastRefusal;
    if (refusal === undefined || (only && only !== refusal.limit)) return 0;
    return refusal.untilMs - this.#clock.elapsed();
  }

  isGuard({ name }: Charge): boolean {
    return this.#otherWeights.has(name);
  }

  charges(includesGuards: boolean): Charge[] {
    if (!this.#counters.some(({ store, name }) => store.wasScarce(name))) return [];
    const counter = this.#counters[0]!;
    const { store } = counter;
    const { limit, capacity } = this.#tightestLimit();
    const refuse = (waitMs: number): Refusal => ({ limit, name: this.#shareName, waitMs });
    const base = { counter, cost: 1, shareMax: UNREACHABLE_MAX, knownWaitMs: 0, refuse };
    const charges: Charge[] = [];
    let totalWeight = this.#weight;
    let firstPauseMs = Infinity;
    for (const [name, weight] of this.#otherWeights) {
      const pausedMs = store.remainingWaitMs(name);
      if (pausedMs > 0) {
        totalWeight += weight;
        firstPauseMs = Math.min(firstPauseMs, pausedMs);
      } else if (includesGuards) charges.push({ ...base, name, cost: 0 });
    }
    charges.push({
      ...base,
      name: this.#shareName,
      ...firstPauseMs < Infinity && { shareMax: Math.ceil(capacity * this.#weight / totalWeight) },
      knownWaitMs: this.waitMs(),
      refuse: (waitMs: number): Refusal => {
        // Wait only until the first of the other queues' pauses expires, as the share then grows.
        this.#lastRefusal = {
          limit,
          untilMs: this.#clock.elapsed() + Math.min(waitMs, firstPauseMs),
        };
        return refuse(Math.min(waitMs, firstPauseMs));
      },
    });
    if (this.#counters.some(({ turns }) => turns)) {
      charges.push({ ...base, name: this.#allStartsName });
    }
    return charges;
  }

  /** Returns the limit that admits the fewest messages in a period, and that number. */
  #tightestLimit(): { limit: RateLimitOptions; capacity: number } {
    const capacities = this.#counters.map((counter) => this.#capacityOf(counter));
    const capacity = Math.min(...capacities);
    const { limit } = this.#counters[capacities.indexOf(capacity)]!;
    return { limit, capacity: Math.min(UNREACHABLE_MAX, capacity) };
  }

  /** Returns how many messages a limit admits in a period. */
  #capacityOf({ limit: { max }, name, store, turns }: SharedCounter): number {
    if (turns === undefined) return max;
    const usedUnits = max - (store.unusedOf(name) ?? max);
    const unusedStarts = this.#counters[0]!.store.unusedOf(this.#allStartsName);
    const starts = UNREACHABLE_MAX - (unusedStarts ?? UNREACHABLE_MAX);
    return max / (usedUnits > 0 && starts > 0 ? usedUnits / starts : turns.meanCost);
  }
}
