/**
 * Groups the deliveries that wait in the worker for a rate limit, so that those with the same wait
 * share a timer and are tried again together.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Refusal } from "../limits/counters.ts";

/** A group is never empty. */
interface WaitGroup {
  readonly id: string;
  readonly deliveries: Set<ActiveDelivery>;
  /**
   * Infinity for a key's pause, which counts as endless so that a shutdown does not wait for it.
   */
  readonly waitMs: number;
  /** The next try. Undefined if the group waits for the refusal's `undecided` instead. */
  readonly deadline: Deadline | undefined;
}

export class WaitGroups {
  readonly #env: DeliveryEnvironment;
  readonly #tryAgain: (deliveries: ActiveDelivery[]) => void;
  readonly #byId: Map<string, WaitGroup> = new Map();
  readonly #byDelivery: Map<ActiveDelivery, WaitGroup> = new Map();

  /** @param tryAgain Gets a group's deliveries when their wait is over, and must `remove` them. */
  constructor(env: DeliveryEnvironment, tryAgain: (deliveries: ActiveDelivery[]) => void) {
    this.#env = env;
    this.#tryAgain = tryAgain;
  }

  get deliveryCount(): number {
    return this.#byDelivery.size;
  }

  get longestWaitMs(): number {
    return this.#byId.values().reduce((longestMs, { waitMs }) => Math.max(longestMs, waitMs), 0);
  }

  /**
   * Returns how many deliveries have a counter's own wait, and not an undecided one or a cost's.
   */
  countOf(counterName: string): number {
    return this.#byId.get(counterName)?.deliveries.size ?? 0;
  }

  /**
   * Returns the deliveries whose next try is due by `untilMs`, and the time of the next other try.
   */
  dueBy(untilMs: number): { readonly due: ActiveDelivery[]; readonly nextAtMs: number } {
    const due: ActiveDelivery[] = [];
    let nextAtMs = Infinity;
    for (const { deliveries, deadline, waitMs } of this.#byId.values()) {
      if (deadline === undefined || waitMs === Infinity) continue;
      if (deadline.atMs <= untilMs) due.push(...deliveries);
      else nextAtMs = Math.min(nextAtMs, deadline.atMs);
    }
    return { due, nextAtMs };
  }

  add(active: ActiveDelivery, refusal: Refusal): void {
    const id = this.#idOf(refusal);
    const group = this.#byId.get(id) ?? this.#createGroup(id, refusal);
    group.deliveries.add(active);
    this.#byId.set(id, group);
    this.#byDelivery.set(active, group);
  }

  /** Removes a delivery, which must be in a group. */
  remove(active: ActiveDelivery): void {
    const group = this.#byDelivery.get(active)!;
    this.#byDelivery.delete(active);
    group.deliveries.delete(active);
    if (group.deliveries.size > 0) return;
    this.#byId.delete(group.id);
    this.#env.deadlines.remove(group.deadline);
  }

  /**
   * A counter's own wait has its name as the id. Others get a prefix that no counter's name has.
   */
  #idOf({ name, undecided, shortage }: Refusal): string {
    if (undecided) return `\n${name}`;
    // Each cost fits at another time.
    if (shortage) return `\n${Math.ceil(this.#env.clock.elapsed() + shortage.retryMs)}\n${name}`;
    return name;
  }

  #createGroup(id: string, { waitMs, isPause, undecided, shortage }: Refusal): WaitGroup {
    const { deadlines, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const deliveries = new Set<ActiveDelivery>();
    const tryAgain = (): void => this.#tryAgain([...deliveries]);
    void undecided?.then(tryAgain);
    const delayMs = Math.min(shortage?.retryMs ?? waitMs, Math.max(maxLocalDelayMs, 1_000));
    const deadline = undecided ? undefined : deadlines.add(delayMs, tryAgain);
    return { id, deliveries, deadline, waitMs: isPause ? Infinity : waitMs };
  }
}
