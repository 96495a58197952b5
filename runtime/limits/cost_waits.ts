/**
 * Tracks the deliveries that wait in a worker for a rate limit with a `cost`. `LimitWaits` asks it
 * which must stay, and the worker's window asks it how they affect receiving.
 *
 * - Without a key, every refused delivery stays, because it would rejoin behind the whole backlog. A
 *   costly one is _set aside_: it takes no slot, so cheaper messages pass it. While an ordinary one
 *   waits, the worker receives nothing more.
 * - With a key, the costliest delivery is set aside, so that it can take its turn.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Refusal } from "./counters.ts";

const MAX_SET_ASIDE = 100;

export class CostWaits {
  readonly #costsByName: Map<string, Map<ActiveDelivery, number>> = new Map();
  readonly #names: Map<ActiveDelivery, string> = new Map();
  readonly #setAside: Set<ActiveDelivery> = new Set();
  readonly #nextInLine: Set<ActiveDelivery> = new Set();

  get setAsideCount(): number {
    return this.#setAside.size;
  }

  /** The number of ordinary deliveries that wait for a limit of the whole queue. */
  get nextInLineCount(): number {
    return this.#nextInLine.size;
  }

  totalOf(name: string): number {
    return this.#costsByName.get(name)?.values().reduce((sum, cost) => sum + cost, 0) ?? 0;
  }

  mustStay(refusal: Refusal): boolean {
    const { limit, shortage } = refusal;
    return shortage !== undefined && (!limit.key || shortage.hasTurn || this.#setsAside(refusal));
  }

  add(active: ActiveDelivery, refusal: Refusal): void {
    const { limit, name, cost, shortage } = refusal;
    if (cost === undefined) return;
    if (this.#setsAside(refusal)) this.#setAside.add(active);
    else if (shortage && !limit.key) this.#nextInLine.add(active);
    this.#costsByName.set(name, (this.#costsByName.get(name) ?? new Map()).set(active, cost));
    this.#names.set(active, name);
  }

  remove(active: ActiveDelivery): void {
    const name = this.#names.get(active);
    if (name === undefined) return;
    const costs = this.#costsByName.get(name)!;
    for (const list of [costs, this.#names, this.#setAside, this.#nextInLine]) list.delete(active);
    if (costs.size === 0) this.#costsByName.delete(name);
  }

  #setsAside({ limit, name, cost, shortage }: Refusal): boolean {
    if (shortage === undefined || this.#setAside.size >= MAX_SET_ASIDE) return false;
    if (!limit.key) return shortage.isCostly;
    return this.#costsByName.get(name)?.values().every((other) => other < cost!) ?? true;
  }
}
