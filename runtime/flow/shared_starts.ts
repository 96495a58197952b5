/**
 * Asks a queue's shared rate limits for starts, if none of them has a `cost`.
 *
 * A store never refunds, so a limit's refusal wastes the grants of those that were asked before it.
 * To keep that rare and cheap:
 *
 * - Nothing is taken for a delivery that any limit is known to refuse, or whose key is claimed.
 * - The limit with the shortest period is asked first, because it regains a wasted start soonest.
 * - A refusal of one key does not stop the queue, so it could waste any number of grants. Unless a
 *   limit with a key is asked first, the worker looks at it beforehand.
 *
 * @module
 */

import { isYieldLimit } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { SharedCounter } from "./cost_rounds.ts";
import { cheapestToWasteFirst, groupByCounterName, type Refuse } from "./counters.ts";
import type { KeyClaims } from "./key_claims.ts";
import type { Room } from "./shared_limit.ts";

/** A key that had this many starts left at its last answer needs no look. */
const AMPLE_STARTS = 20;

/** Returns the answer for one name, or undefined if all its deliveries may go on. */
type Ask = (name: string, count: number) => Promise<Room | undefined>;

/** The shared limits of one queue. */
export class SharedStarts {
  readonly #counters: readonly SharedCounter[];
  /** The same counters, in the order in which their starts are taken. */
  readonly #inTakingOrder: readonly SharedCounter[];
  readonly #keyClaims: KeyClaims | undefined;
  readonly #ignoresClaims: (active: ActiveDelivery) => boolean;

  /** @param counters Those with a key come first, because their refusals can be much longer. */
  constructor(
    counters: readonly SharedCounter[],
    keyClaims: KeyClaims | undefined,
    ignoresClaims: (active: ActiveDelivery) => boolean,
  ) {
    this.#counters = counters;
    this.#inTakingOrder = counters.toSorted(cheapestToWasteFirst);
    this.#keyClaims = keyClaims;
    this.#ignoresClaims = ignoresClaims;
  }

  /** Returns the deliveries that may start. It never rejects. */
  async take(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    let remaining = deliveries;
    const hasAnyToCheck = this.#counters.length > 1 || this.#keyClaims !== undefined;
    for (const counter of hasAnyToCheck ? this.#counters : []) {
      const check: Ask = (name) => this.#check(counter, name);
      remaining = await this.#filter(counter, remaining, check, onRefused);
    }
    for (const counter of this.#inTakingOrder) {
      const take: Ask = async (name, count) => {
        const { taken, waitMs, unused } = await counter.store.take(name, count);
        return { room: taken, waitMs, unused };
      };
      remaining = await this.#filter(counter, remaining, take, onRefused);
    }
    return remaining;
  }

  /** Finds out, without taking anything, whether a name will refuse. */
  async #check(counter: SharedCounter, name: string): Promise<Room | undefined> {
    const { limit, store } = counter;
    const knownWaitMs = store.remainingWaitMs(name);
    // A look at a name with a known wait makes no call.
    if (knownWaitMs > this.#askingMsBefore(counter)) return await store.look(name, 1);
    if (!limit.key) return undefined;
    const claimedMs = await this.#keyClaims?.claimedInStoreMs(name, store);
    if (claimedMs) return { room: 0, waitMs: claimedMs };
    const isFirst = this.#inTakingOrder.find(({ limit }) => !isYieldLimit(limit)) === counter;
    const needsLook = !isFirst && knownWaitMs <= 0 && (store.unusedOf(name) ?? 0) < AMPLE_STARTS;
    return needsLook ? await store.look(name, 1) : undefined;
  }

  /** Returns the deliveries for which a counter's answers have room, and refuses the others. */
  async #filter(
    counter: SharedCounter,
    deliveries: readonly ActiveDelivery[],
    ask: Ask,
    onRefused: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    const { limit, store } = counter;
    const asking = isYieldLimit(limit)
      ? deliveries.filter((active) => !this.#ignoresClaims(active))
      : deliveries;
    const refused = new Set<ActiveDelivery>();
    const groups = [...groupByCounterName(counter, asking, refused)];
    const answers = await Promise.all(groups.map(([name, { length }]) => ask(name, length)));
    for (const [index, [name, group]] of groups.entries()) {
      const answer = answers[index];
      if (answer === undefined) continue;
      // The next try must pass the earlier limits first, so it begins that much sooner.
      const waitMs = Math.max(1, answer.waitMs - this.#askingMsBefore(counter));
      // If the request for another key has failed, this grant may have waited here for that
      // request's timeout. The grant would then belong to an earlier period, so discard it.
      for (const active of group.slice(store.failure ? 0 : answer.room)) {
        refused.add(active);
        onRefused(active, { limit, name, waitMs, unused: answer.unused });
      }
    }
    return refused.size === 0 ? deliveries : deliveries.filter((active) => !refused.has(active));
  }

  /** Returns the least time that the limits take which every message passes before `counter`. */
  #askingMsBefore(counter: SharedCounter): number {
    return this.#inTakingOrder.slice(0, this.#inTakingOrder.indexOf(counter))
      .reduce((sum, { limit, store }) => sum + (limit.key ? 0 : Math.floor(store.roundTrip.ms)), 0);
  }
}
