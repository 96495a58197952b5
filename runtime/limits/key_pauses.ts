/**
 * Holds back the messages of a single key, although its rate limit may have starts left:
 *
 * - An HTTP 429 _pauses_ a limit's key, or a fair queue's _tenant_ (a value of `concurrency.key`).
 * - In a strict `priority`, a higher queue _claims_ a limit's key. See `key_claims.ts`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { costOf, type Counter, keyedNameFor, type Refusal } from "./counters.ts";
import type { KeyClaims } from "./key_claims.ts";
import type { SharedLimit } from "./shared_limit.ts";
import type { SlidingWindows } from "./sliding_window.ts";

/** The `limit` in a paused tenant's refusal. With `perMs: 0`, its messages return all together. */
const UNPACED_LIMIT: RateLimitOptions = { max: 1, perMs: 0, key: () => null };

/** `store` is set if the limit is shared. */
export type AnyCounter = Counter & { readonly store?: SharedLimit };

/** The paused and claimed keys of one queue. Its `RateLimits` owns them. */
export class KeyPauses {
  readonly #queue: string;
  readonly #keyedCounters: readonly AnyCounter[];
  readonly #windows: SlidingWindows;
  /** Set for a queue in a strict `priority`. */
  readonly #keyClaims: KeyClaims | undefined;
  readonly #clock: Clock;

  constructor(
    queue: string,
    counters: readonly AnyCounter[],
    windows: SlidingWindows,
    keyClaims: KeyClaims | undefined,
    clock: Clock,
  ) {
    this.#queue = queue;
    this.#keyedCounters = counters.filter(({ limit }) => limit.key);
    this.#windows = windows;
    this.#keyClaims = keyClaims;
    this.#clock = clock;
  }

  /**
   * Pauses a delivery's key, here and in the processes that share its limit. Only the first limit
   * that has a key for the delivery is paused, because a second key, such as an endpoint, may cover
   * all tenants.
   *
   * @returns False if no limit has a key for the delivery.
   */
  pauseKeyOf({ placement: { limitKeys = [] } }: ActiveDelivery, forMs: number): boolean {
    const firstKeyIndex = limitKeys.findIndex((key) => key !== undefined);
    const counter = this.#keyedCounters.find(({ index }) => index === firstKeyIndex);
    if (counter === undefined) return false;
    const name = `${counter.name}/${limitKeys[firstKeyIndex]}`;
    this.#windows.pause(name, this.#clock.elapsed() + forMs);
    counter.store?.pause(name, Math.ceil(forMs));
    return true;
  }

  /** Pauses a tenant, in this client only. */
  pauseTenant(key: string, forMs: number): void {
    this.#windows.pause(this.#tenantPauseName(key), this.#clock.elapsed() + forMs);
  }

  /**
   * Keeps the lower queues of a strict `priority` from the key of a refused delivery.
   *
   * @param brokerDelayMs Set to claim the key until the delivery is back from the broker.
   */
  claimKey({ limit, name, waitMs, isPause, unused = 0 }: Refusal, brokerDelayMs?: number): void {
    // A key that an HTTP 429 has paused, here or in another worker, has starts left for all queues.
    if (this.#keyClaims === undefined || !limit.key || isPause || unused > 0) return;
    const store = this.#keyedCounters.find((counter) => counter.limit === limit)?.store;
    if (store?.failure) return;
    const isAway = brokerDelayMs !== undefined;
    // If a message is away for longer, the key's earlier ones return before it, and claim in turn.
    const nextTryMs = Math.min(brokerDelayMs ?? waitMs, waitMs + limit.perMs);
    const wait = { waitMs: nextTryMs, isAway, perMs: limit.perMs };
    this.#keyClaims.claim(name, wait, store);
  }

  /** Returns a refusal if this client knows a delivery's tenant or key to be paused or claimed. */
  refusalOf(active: ActiveDelivery, ignoresClaims: boolean): Refusal | undefined {
    const ofTenant = this.#refusalOfTenant(active);
    if (ofTenant) return ofTenant;
    for (const counter of this.#keyedCounters) {
      const name = keyedNameFor(counter, active);
      const refusal = name === undefined ? undefined : this.#refusalOfKey(counter, name);
      if (refusal === undefined) continue;
      const cost = costOf(counter, active);
      // A pause stops a free message too. A claim concerns only the quota.
      const isClaim = !refusal.isPause;
      if (isClaim && (cost === 0 || ignoresClaims)) continue;
      return counter.limit.cost ? { ...refusal, cost } : refusal;
    }
    return undefined;
  }

  #refusalOfTenant({ placement: { key }, finalFailure }: ActiveDelivery): Refusal | undefined {
    if (key === undefined || finalFailure) return undefined;
    const name = this.#tenantPauseName(key);
    const waitMs = this.#windows.pausedMs(name, this.#clock.elapsed());
    return waitMs > 0 ? { limit: UNPACED_LIMIT, name, waitMs, isPause: true } : undefined;
  }

  #refusalOfKey({ limit, store }: AnyCounter, name: string): Refusal | undefined {
    const waitMs = this.#windows.pausedMs(name, this.#clock.elapsed());
    if (waitMs > 0) {
      const unused = store
        ? store.unusedOf(name)
        : this.#windows.capacity(name, limit, this.#clock.elapsed()).left;
      return { limit, name, waitMs, isPause: true, unused };
    }
    // The refusal has the limit's own name, so that the messages return at the limit's pace.
    const claimedMs = this.#keyClaims?.claimedHereMs(name) ?? 0;
    return claimedMs > 0 ? { limit, name, waitMs: claimedMs } : undefined;
  }

  /** This name cannot collide with a limit's, which has the number `perMs` in place of `tenant`. */
  #tenantPauseName(key: string): string {
    return `${this.#queue}/tenant/${key}`;
  }
}
