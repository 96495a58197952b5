/**
 * The rate limits of one queue: how many messages may be received, and which of them may start.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { SharedLimit, type SharedLimitEnvironment } from "./shared_limit.ts";
import type { SlidingWindows } from "./sliding_window.ts";
import type { RateLimitGrant } from "../api/rate_limit_store.ts";

/** Why a delivery may not start now. */
export interface Refusal {
  readonly limit: RateLimitOptions;
  /** The name under which the delivery counts. */
  readonly name: string;
  /** The time until the limit grants a start again, in milliseconds. */
  readonly waitMs: number;
  /** True when a 429 has paused its key. */
  readonly isPause?: true;
  /** The number of starts that the limit has for it at the end of a pause. */
  readonly unused?: number | undefined;
  /** Set while the last starts are only reserved, so that no wait is known. It resolves when that changes. */
  readonly undecided?: Promise<void> | undefined;
}

/** After a run that has paid and not started, so many others ask a store only when they have passed our plugins. */
const LATE_RUNS = 100;

/** Stands for the limit of a paused tenant that has none. It sets no pace for the return of the messages. */
const NO_PACE: RateLimitOptions = { max: 1, perMs: 0, key: () => null };

/** Gets each delivery that may not start now. */
export type Refuse = (active: ActiveDelivery, refusal: Refusal) => void;

/** A limit, its place in `Placement.limitKeys`, and its name without a key. */
interface Counter {
  readonly limit: RateLimitOptions;
  readonly index: number;
  readonly name: string;
}

/** The limits of one queue. Those without a store are exact, because they count in the tick in which the user's code starts. */
export class RateLimits {
  readonly options: readonly RateLimitOptions[];
  readonly #queue: string;
  readonly #windows: SlidingWindows;
  readonly #env: SharedLimitEnvironment;
  readonly #local: Counter[] = [];
  readonly #shared: (Counter & { readonly store: SharedLimit })[] = [];
  /** A store takes no start back. But to ask it late costs each refused run a second claim, or read of its record. */
  #lateRuns = 0;
  #lateKind: "jobs" | "all" = "jobs";
  readonly #awaited: WeakSet<Promise<void>> = new WeakSet();

  constructor(
    options: readonly RateLimitOptions[],
    queue: string,
    windows: SlidingWindows,
    env: SharedLimitEnvironment,
  ) {
    this.options = options;
    this.#queue = queue;
    this.#windows = windows;
    this.#env = env;
    options.forEach((limit, index) => {
      const counter = { limit, index, name: `${limit.name ?? queue}/${limit.perMs}` };
      if (limit.store === undefined) this.#local.push(counter);
      else this.#shared.push({ ...counter, store: new SharedLimit(limit, limit.store, env) });
    });
    // A key refuses more often than the queue, and a start that an earlier limit has granted is then wasted.
    this.#shared.sort((a, b) => Number(!a.limit.key) - Number(!b.limit.key));
  }

  /** True when a start needs the answer of a store. */
  get asksStore(): boolean {
    return this.#shared.length > 0;
  }

  /** The failure of a store, while it lasts. */
  get failure(): SharedLimit["failure"] {
    return this.#shared.find(({ store }) => store.failure)?.store.failure;
  }

  /** Returns true when a start of this delivery counts under one of the limits. */
  appliesTo(active: ActiveDelivery): boolean {
    const counts = (counter: Counter): boolean => nameOf(counter, active) !== undefined;
    return this.#local.some(counts) || this.#shared.some(counts);
  }

  /** Returns how many messages may start now, and if none may, the time until that can change. */
  allowance(): Pick<RateLimitGrant, "left" | "waitMs"> {
    let [left, waitMs] = [Infinity, 0];
    const consider = (grant: Pick<RateLimitGrant, "left" | "waitMs">): void => {
      left = Math.min(left, grant.left);
      waitMs = Math.max(waitMs, grant.waitMs);
    };
    for (const { limit, name } of this.#local) {
      if (limit.key) continue;
      const { left, waitMs, undecided } = this.#roomOf(limit, name);
      if (undecided && !this.#awaited.has(undecided)) {
        this.#awaited.add(undecided);
        void undecided.then(this.#env.changed);
      }
      consider({ left, waitMs: undecided ? Infinity : waitMs });
    }
    for (const { limit, name, store } of this.#shared) {
      // A limit by key says nothing of the next message, unless its store fails.
      const grant = store.peek(limit.key ? `${name}/` : name);
      if (!limit.key || store.failure || grant.waitMs === Infinity) consider(grant);
    }
    return { left, waitMs };
  }

  /** Returns the deliveries for which the limits of this process have room. It counts nothing. */
  fit(deliveries: readonly ActiveDelivery[], refuse: Refuse): readonly ActiveDelivery[] {
    const refused = new Set<ActiveDelivery>();
    if (this.#windows.hasPauses) this.#refusePaused(deliveries, refused, refuse);
    for (const counter of this.#local) {
      const { limit } = counter;
      for (const [name, group] of byName(counter, deliveries, refused)) {
        const { left, waitMs, undecided } = this.#roomOf(limit, name);
        for (const active of group.slice(left)) {
          refused.add(active);
          // While there is room, the others of the group take it. The next try then finds the real wait.
          refuse(active, { limit, name, waitMs, undecided });
        }
      }
    }
    return refused.size === 0 ? deliveries : deliveries.filter((active) => !refused.has(active));
  }

  /** Returns the deliveries that the stores grant a start, and those that pay later. It never rejects. */
  async ask(
    deliveries: readonly ActiveDelivery[],
    refuse: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    for (const active of this.#lateRuns > 0 ? deliveries : []) {
      if (active.run || (this.#lateKind === "jobs" && !active.placement.mayBeCancelled)) continue;
      active.chargePoint = "atUserCode";
      this.#lateRuns--;
    }
    const paying = deliveries.filter(({ chargePoint }) => chargePoint === "atStart");
    const refused = new Set<ActiveDelivery>();
    for (const counter of this.#shared) {
      const { limit, store } = counter;
      const groups = [...byName(counter, paying, refused)];
      const grants = await Promise.all(
        groups.map(([name, { length }]) => store.take(name, length)),
      );
      for (const [at, [name, group]] of groups.entries()) {
        const { taken, waitMs, unused } = grants[at]!;
        // A grant that has waited for the timeout of another key's request belongs to an earlier span.
        for (const active of group.slice(store.failure ? 0 : taken)) {
          refused.add(active);
          refuse(active, { limit, name, waitMs, unused });
        }
      }
    }
    return deliveries.filter((active) => !refused.has(active));
  }

  /** Reserves the starts of deliveries that `fit` has returned in this tick. */
  reserve(deliveries: readonly ActiveDelivery[]): void {
    for (const active of this.#local.length > 0 ? deliveries : []) {
      const names = this.#local.flatMap((counter) => {
        const name = nameOf(counter, active);
        return name === undefined
          ? []
          : { name, max: counter.limit.max, perMs: counter.limit.perMs };
      });
      this.#windows.reserve(active, names);
    }
  }

  /** Notes a run that has ended before the user's code, as the next ones of a kind may: it was cancelled, or a store is down. */
  payLate(kind: "jobs" | "all"): void {
    if (this.#lateRuns <= 0 || kind === "all") this.#lateKind = kind;
    this.#lateRuns = LATE_RUNS;
  }

  /** Pauses the other processes that share a limit of the whole queue. */
  pause(forMs: number): void {
    for (const { limit, name, store } of this.#shared) if (!limit.key) store.pause(name, forMs);
  }

  /**
   * Pauses the key of a delivery, here and in the processes that share its limit. Only the first limit that has a key
   * for it counts, because a second key, such as an endpoint, may be that of all tenants.
   *
   * @returns False when no limit has a key for it.
   */
  pauseKeyOf({ placement: { limitKeys = [] } }: ActiveDelivery, forMs: number): boolean {
    const first = limitKeys.findIndex((key) => key !== undefined);
    const counter = this.#keyed.find(({ index }) => index === first);
    if (counter === undefined) return false;
    const name = `${counter.name}/${limitKeys[first]}`;
    this.#windows.pause(name, this.#env.clock.elapsed() + forMs);
    counter.store?.pause(name, Math.ceil(forMs));
    return true;
  }

  /** Pauses a key of `concurrency.key`, in this process. */
  pauseTenant(key: string, forMs: number): void {
    this.#windows.pause(this.#nameOfTenant(key), this.#env.clock.elapsed() + forMs);
  }

  /** The name of a limit has a number in the middle, so the two cannot be the same. */
  #nameOfTenant(key: string): string {
    return `${this.#queue}/tenant/${key}`;
  }

  get #keyed(): (Counter & { readonly store?: SharedLimit })[] {
    return [...this.#local, ...this.#shared].filter(({ limit }) => limit.key);
  }

  #refusePaused(
    deliveries: readonly ActiveDelivery[],
    refused: Set<ActiveDelivery>,
    refuse: Refuse,
  ): void {
    for (const active of deliveries) {
      const { placement: { key }, finalFailure } = active;
      if (key === undefined || finalFailure) continue;
      const name = this.#nameOfTenant(key);
      const waitMs = this.#windows.pausedMs(name, this.#env.clock.elapsed());
      if (waitMs <= 0) continue;
      refused.add(active);
      refuse(active, { limit: NO_PACE, name, waitMs, isPause: true });
    }
    for (const counter of this.#keyed) {
      for (const [name, group] of byName(counter, deliveries, refused)) {
        const waitMs = this.#windows.pausedMs(name, this.#env.clock.elapsed());
        if (waitMs <= 0) continue;
        const { limit, store } = counter;
        const unused = store ? store.unusedOf(name) : this.#roomOf(limit, name).left;
        for (const active of group) {
          refused.add(active);
          refuse(active, { limit, name, waitMs, isPause: true, unused });
        }
      }
    }
  }

  #roomOf(
    { max, perMs }: RateLimitOptions,
    name: string,
  ): Pick<RateLimitGrant, "left"> & Pick<Refusal, "waitMs" | "undecided"> {
    const room = this.#windows.take(name, { count: 0, max, perMs }, this.#env.clock.elapsed());
    const reserved = this.#windows.reservedOf(name);
    if (reserved === undefined) return room;
    if (room.left > reserved.count) return { left: room.left - reserved.count, waitMs: 0 };
    return {
      left: 0,
      waitMs: 0,
      undecided: (reserved.decided ??= Promise.withResolvers()).promise,
    };
  }
}

/** Returns the name under which a delivery counts. It has none without the limit's key, and when only its hook is left. */
function nameOf(
  { limit, index, name }: Counter,
  { placement: { limitKeys }, finalFailure }: ActiveDelivery,
): string | undefined {
  if (limitKeys === undefined || finalFailure) return undefined;
  if (!limit.key) return name;
  return limitKeys[index] === undefined ? undefined : `${name}/${limitKeys[index]}`;
}

/** Groups the deliveries that count by their name. */
function byName(
  counter: Counter,
  deliveries: readonly ActiveDelivery[],
  refused: ReadonlySet<ActiveDelivery>,
): Map<string, ActiveDelivery[]> {
  const groups = Map.groupBy(
    deliveries,
    (active) => refused.has(active) ? undefined : nameOf(counter, active),
  );
  groups.delete(undefined);
  return groups as Map<string, ActiveDelivery[]>;
}
