/**
 * Makes the store calls for one _window_ (a named counter of a shared rate limit) during one
 * booking of `look_then_take.ts`. The order is: `add`, perhaps `look`, `setAside`, perhaps `take`,
 * `close`.
 *
 * @module
 */

import { UNREACHABLE_MAX } from "../api/queue_options.ts";
import type { Candidate, Obstacle } from "./candidate.ts";
import type { Charge, SharedCounter } from "./charges.ts";
import type { Room } from "./shared_limit.ts";

export class WindowAccount {
  readonly counter: SharedCounter;
  /** Set for a window of `quota_shares.ts`, which has its own `max`. */
  readonly shareMax: number | undefined;
  readonly #name: string;
  readonly #charges: Map<Candidate, Charge> = new Map();
  /** The starts that `look` has found. Undefined if no bound is known. */
  #room: number | undefined;
  /** The part of that room which the chosen candidates need. */
  #setAsideCount = 0;
  #takenCount = 0;
  /** The store's answers since the last take, by `sizeClassOf` the cost. */
  readonly #answers: Map<number, Promise<Room>> = new Map();

  constructor({ counter, name, shareMax }: Charge) {
    this.counter = counter;
    this.shareMax = shareMax;
    this.#name = name;
  }

  add(candidate: Candidate, charge: Charge): void {
    this.#charges.set(candidate, charge);
  }

  /**
   * Starts are taken from a quota. A guard is only looked at, and a share is counted by `close`.
   */
  get kind(): "quota" | "guard" | "share" {
    if (this.shareMax !== undefined) return "share";
    return this.#lowestCost > 0 ? "quota" : "guard";
  }

  get firstCharge(): Charge {
    return this.#charges.values().next().value!;
  }

  /** False if any candidate only looks. */
  get chargesAll(): boolean {
    return this.#charges.keys().every(({ onlyLooks }) => !onlyLooks);
  }

  /** How full `look` has found the window. Undefined if that is unknown. */
  get usedFraction(): number | undefined {
    return this.#room === undefined ? undefined : 1 - this.#room / this.counter.limit.max;
  }

  get #lowestCost(): number {
    return Math.min(...this.#charges.values().map(({ cost }) => cost));
  }

  /** Reads how much room the window has, and takes none. */
  async look(): Promise<void> {
    const { room } = await this.#lookFor(this.#lowestCost);
    if (room === Infinity) return;
    const { name, store: { spares } } = this.counter;
    this.#room = room + (spares && this.#name === name ? spares.count : 0);
  }

  lacksRoomFor({ cost }: Charge): boolean {
    return this.#room !== undefined && this.#room - this.#setAsideCount < Math.max(1, cost);
  }

  setAside({ cost }: Charge): void {
    this.#setAsideCount += cost;
  }

  /** Takes the starts of the candidates that are not refused yet. Refuses those that get none. */
  async take(): Promise<void> {
    const { store, turns } = this.counter;
    const payable = this.#payable();
    if (payable.length === 0) return;
    const total = totalOf(payable);
    // A limit without a cost, and a custom store that ignores `whole`, may grant only a part.
    const fromStore = async (count: number): Promise<number> =>
      store.remainingWaitMs(this.#name) > 0
        ? 0
        : await store.take(this.#name, { count, ...turns && { whole: true } });
    this.#takenCount = await (store.spares?.take(total, fromStore) ?? fromStore(total));
    this.#answers.clear();
    let remaining = this.#takenCount;
    for (const [candidate, charge] of payable) {
      if (charge.cost <= remaining) remaining -= charge.cost;
      else candidate.refuse(this.obstacleOf(charge));
    }
  }

  /** Called once all refusals are known. Keeps the starts that were taken in vain as spares. */
  close(): void {
    const { store } = this.counter;
    const usedCount = totalOf(this.#payable());
    if (this.#takenCount > usedCount) store.spares?.keep(this.#takenCount - usedCount);
    // Count a share window last, and without a limit, so that it never delays or wastes a grant.
    if (this.shareMax && usedCount > 0) {
      void store.take(this.#name, { count: usedCount, max: UNREACHABLE_MAX });
    }
  }

  /** The obstacle's wait is asked for after `close`, and so allows for this booking's takes. */
  obstacleOf(charge: Charge): Obstacle {
    const { counter: { store }, name, cost } = charge;
    const waitMs = async (): Promise<number> =>
      cost > 1 ? (await this.#lookFor(cost)).waitMs : Math.max(0, store.remainingWaitMs(name));
    return { charge, waitMs };
  }

  /**
   * Asks whether a cost fits, and if not, when. Costs within a factor of two share the answer for
   * the cheapest of them, which is a lower bound for the others. That bounds a booking's calls.
   */
  #lookFor(cost: number): Promise<Room> {
    const sizeClass = sizeClassOf(cost);
    if (!this.#answers.has(sizeClass)) {
      const refusedCosts = [...this.#charges].flatMap(([{ obstacle }, other]) =>
        obstacle && sizeClassOf(other.cost) === sizeClass ? other.cost : []
      );
      const cheapest = Math.max(1, Math.min(cost, ...refusedCosts));
      this.#answers.set(sizeClass, this.counter.store.look(this.#name, cheapest, this.shareMax));
    }
    return this.#answers.get(sizeClass)!;
  }

  #payable(): [Candidate, Charge][] {
    return [...this.#charges].filter(([{ obstacle, onlyLooks }]) => !obstacle && !onlyLooks);
  }
}

function totalOf(payable: readonly [Candidate, Charge][]): number {
  return payable.reduce((sum, [, { cost }]) => sum + cost, 0);
}

function sizeClassOf(cost: number): number {
  return Math.floor(Math.log2(cost));
}
