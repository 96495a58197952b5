/**
 * Applies the rate limits that count in this client. `rate_limits.ts` gives the order of the calls.
 *
 * A job that has a limit's turn (`cost_turns.ts`) blocks others. So it periodically runs up to user
 * code, uncharged, to notice a cancel. Such a run is a _cancel check_.
 *
 * @module
 */

import type { RateLimitOptions } from "../api/flow_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { CostTurns } from "./cost_turns.ts";
import { costOf, type Counter, counterNameFor, type Refusal, type Refuse } from "./counters.ts";
import type { SharedLimitEnvironment } from "./shared_limit.ts";
import type { Capacity, NamedLimit, SlidingWindows } from "./sliding_window.ts";

/** `turns` is set if the limit has a cost. */
export type LocalCounter = Counter & { readonly turns?: CostTurns | undefined };

/** How many messages may start now, and if none may, the time until that can change. */
export interface Allowance {
  readonly left: number;
  /** Infinity if the wait is not known yet. The workers are woken once it is. */
  readonly waitMs: number;
}

export class LocalLimits {
  readonly #counters: readonly LocalCounter[];
  readonly #windows: SlidingWindows;
  readonly #env: Pick<SharedLimitEnvironment, "clock" | "changed">;
  /** The jobs whose next run is a cancel check. */
  readonly #cancelChecks: WeakSet<ActiveDelivery> = new WeakSet();
  /** The `undecided` promises that already have a callback to wake the workers. */
  readonly #watchedReservations: WeakSet<Promise<void>> = new WeakSet();

  /** @param counters The limits, in the order in which they are checked. */
  constructor(
    counters: readonly LocalCounter[],
    windows: SlidingWindows,
    env: Pick<SharedLimitEnvironment, "clock" | "changed">,
  ) {
    this.#counters = counters;
    this.#windows = windows;
    this.#env = env;
  }

  capacity(limit: Pick<RateLimitOptions, "max" | "perMs">, name: string): Capacity {
    return this.#windows.capacity(name, limit, this.#env.clock.elapsed());
  }

  /** Returns what the limit `only` allows, or by default what all limits allow together. */
  allowance(only: RateLimitOptions | undefined): Allowance {
    let left = Infinity;
    let waitMs = 0;
    for (const counter of this.#counters) {
      // The next message's key is unknown, so a keyed limit cannot restrict receiving.
      if (counter.limit.key || (only && counter.limit !== only)) continue;
      const allowance = this.#allowanceOf(counter);
      left = Math.min(left, allowance.left);
      waitMs = Math.max(waitMs, allowance.waitMs);
    }
    return { left, waitMs };
  }

  #allowanceOf({ limit, name, turns }: LocalCounter): Allowance {
    const { left, waitMs, undecided } = this.capacity(limit, name);
    if (undecided) this.#wakeWhenDecided(undecided);
    return turns?.allowance(left) ?? { left, waitMs: undecided ? Infinity : waitMs };
  }

  #wakeWhenDecided(undecided: Promise<void>): void {
    if (this.#watchedReservations.has(undecided)) return;
    this.#watchedReservations.add(undecided);
    void undecided.then(this.#env.changed);
  }

  /** How long a limit without a key stays full. */
  get exhaustedMs(): number {
    let exhaustedMs = 0;
    for (const { limit, name } of this.#counters) {
      if (limit.key) continue;
      const { left, waitMs, undecided } = this.capacity(limit, name);
      if (left <= 0 && !undecided) exhaustedMs = Math.max(exhaustedMs, waitMs);
    }
    return exhaustedMs;
  }

  /**
   * Begins the cancel checks that are due. Returns the deliveries that are neither checks nor
   * refused.
   */
  beginCancelChecks(
    deliveries: readonly ActiveDelivery[],
    refused: ReadonlySet<ActiveDelivery>,
  ): ActiveDelivery[] {
    const others: ActiveDelivery[] = [];
    for (const active of deliveries) {
      if (refused.has(active)) continue;
      if (active.placement.mayBeCancelled) {
        const isDue = this.#counters.some(({ turns }) => turns?.isDueForCheck(active));
        if (isDue) this.#cancelChecks.add(active);
        if (this.isCancelCheck(active)) continue;
      }
      others.push(active);
    }
    return others;
  }

  isCancelCheck(active: ActiveDelivery): boolean {
    return this.#cancelChecks.has(active);
  }

  /** Returns true if the run was a cancel check. */
  endCancelCheck(active: ActiveDelivery): boolean {
    return this.#cancelChecks.delete(active);
  }

  /**
   * Refuses the deliveries that do not fit now. It counts nothing.
   *
   * @param refused The deliveries to pass over. `onRefused` must add to them, so that a delivery
   *   that one limit has refused takes no room in the next.
   */
  refuseUnfitting(
    deliveries: readonly ActiveDelivery[],
    refused: ReadonlySet<ActiveDelivery>,
    onRefused: Refuse,
  ): void {
    for (const counter of this.#counters) {
      const nameOf = (active: ActiveDelivery): string | undefined =>
        refused.has(active) ? undefined : counterNameFor(counter, active);
      for (const [name, group] of Map.groupBy(deliveries, nameOf)) {
        if (name !== undefined) this.#refuseUnderName(counter, name, group, onRefused);
      }
    }
  }

  #refuseUnderName(
    counter: LocalCounter,
    name: string,
    group: readonly ActiveDelivery[],
    onRefused: Refuse,
  ): void {
    const { limit, turns } = counter;
    let { left, waitMs, undecided } = this.capacity(limit, name);
    for (const active of group) {
      const cost = turns?.weigh(active) ?? 1;
      const turnMs = turns?.turnWaitMs(active, name) ?? 0;
      if (turnMs > 0) onRefused(active, turns!.refuseForTurn(active, name, turnMs));
      else if (cost <= left) left -= cost;
      else if (turns) onRefused(active, this.#refusalOfCost(counter, name, active));
      // If earlier members of the group took the last starts, `waitMs` is still 0. The next try
      // then finds the real wait.
      else onRefused(active, { limit, name, waitMs, undecided });
    }
  }

  #refusalOfCost(counter: LocalCounter, name: string, active: ActiveDelivery): Refusal {
    const { limit, turns } = counter;
    const cost = costOf(counter, active);
    // The cost fits exactly when a limit that is lower by `cost - 1` has a start left.
    const lowered = { count: 0, max: limit.max - cost + 1, perMs: limit.perMs };
    const { left, waitMs } = this.#windows.take(name, lowered, this.#env.clock.elapsed());
    if (left === 0) return turns!.refuseForRoom(active, name, waitMs);
    // The cost is blocked only by starts not yet counted, so the next try finds the real wait.
    const { undecided } = this.capacity(lowered, name);
    return { limit, name, waitMs: 0, undecided, cost };
  }

  /** Sets the starts of deliveries aside, until their user code begins. */
  reserve(deliveries: readonly ActiveDelivery[]): void {
    if (this.#counters.length === 0) return;
    for (const active of deliveries) {
      if (this.isCancelCheck(active)) continue;
      for (const { turns } of this.#counters) turns?.forget(active);
      this.#windows.reserve(active, this.#chargesOf(active));
    }
  }

  /** Keeps room for deliveries that have yet to start, and returns the function that frees it. */
  keepRoom(deliveries: readonly ActiveDelivery[]): () => void {
    const owner = {};
    if (this.#counters.length > 0) {
      const counted = deliveries.filter((active) => !this.isCancelCheck(active));
      this.#windows.reserve(owner, counted.flatMap((active) => this.#chargesOf(active)));
    }
    return () => this.#windows.endReservation(owner);
  }

  #chargesOf(active: ActiveDelivery): NamedLimit[] {
    return this.#counters.flatMap((counter) => {
      const name = counterNameFor(counter, active);
      if (name === undefined) return [];
      const { max, perMs } = counter.limit;
      return { name, max, perMs, cost: costOf(counter, active) };
    });
  }
}
