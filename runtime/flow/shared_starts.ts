/**
 * Asks a queue's shared rate limits for starts, if none of them has a `cost`.
 *
 * A store never refunds, so a limit's refusal wastes the grants of those that were asked before it.
 * To keep that rare and cheap:
 *
 * - Nothing is taken for a delivery that any limit is known to refuse, or whose key is claimed.
 * - The limit with the shortest period is asked first, because it regains a wasted start soonest.
 * - A refusal of one key does not stop the queue, so it could waste any number of grants. They go to
 *   the next messages (`spare_starts.ts`). If a limit with a key is not asked first, the worker also
 *   looks at it beforehand: while it refuses, and always if the first limit's period is long.
 *
 * @module
 */

import { isYieldLimit } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { SharedCounter } from "./cost_rounds.ts";
import { cheapestToWasteFirst, groupByCounterName, type Refuse } from "./counters.ts";
import type { KeyClaims } from "./key_claims.ts";
import type { Room } from "./shared_limit.ts";
import type { Granted } from "./spare_starts.ts";

/** A key that had this many starts left at its last answer needs no look. */
const AMPLE_STARTS = 20;

/** The worker stops looking at a limit once this many keys in a row have had room. */
const LOOKS_AFTER_REFUSAL = 100;

/** If the first limit has a longer period, even one wasted start is worth a look at each key. */
const MAX_RISKED_PERIOD_MS = 5_000;

/** Returns the answer for one name, or undefined if all its deliveries may go on. */
type Ask = (name: string, count: number) => Promise<Room | undefined>;

/** One call of `take` that is in progress. */
interface Attempt {
  /** Its keys in `#lastInLine`. */
  readonly lines: string[];
  readonly ended: PromiseWithResolvers<void>;
  /** Its grants from the counters that have `spares`. */
  readonly grants: Map<SharedCounter, Granted>;
}

/** The shared limits of one queue. */
export class SharedStarts {
  readonly #counters: readonly SharedCounter[];
  /** The same counters, in the order in which their starts are taken. */
  readonly #inTakingOrder: readonly SharedCounter[];
  /** The first of those whose grants can be wasted. */
  readonly #first: SharedCounter | undefined;
  /** How many more looks each limit with a key gets. See `LOOKS_AFTER_REFUSAL`. */
  readonly #looksLeft: Map<SharedCounter, number> = new Map();
  /** For each counter and key that is being looked at, the attempt that came last. */
  readonly #lastInLine: Map<string, Attempt> = new Map();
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
    this.#first = this.#inTakingOrder.find(({ limit }) => !isYieldLimit(limit));
    this.#keyClaims = keyClaims;
    this.#ignoresClaims = ignoresClaims;
  }

  /** Returns the deliveries that may start. It never rejects. */
  async take(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    const attempt: Attempt = { lines: [], ended: Promise.withResolvers(), grants: new Map() };
    let remaining = deliveries;
    const hasAnyToCheck = this.#counters.length > 1 || this.#keyClaims !== undefined;
    for (const counter of hasAnyToCheck ? this.#counters : []) {
      const check: Ask = (name) => this.#check(counter, name, attempt);
      remaining = await this.#filter(counter, remaining, check, onRefused);
    }
    for (const counter of this.#inTakingOrder) {
      const take: Ask = (name, count) => this.#takeFrom(counter, name, count, attempt);
      remaining = await this.#filter(counter, remaining, take, onRefused);
    }
    for (const [{ spares }, granted] of attempt.grants) spares!.keep(granted, remaining.length);
    for (const line of attempt.lines) {
      if (this.#lastInLine.get(line) === attempt) this.#lastInLine.delete(line);
    }
    attempt.ended.resolve();
    return remaining;
  }

  /** Finds out, without taking anything, whether a name will refuse. */
  async #check(counter: SharedCounter, name: string, attempt: Attempt): Promise<Room | undefined> {
    const { limit, store, spares } = counter;
    if (spares?.count) return undefined;
    // A look at a name with a known wait makes no call.
    if (store.remainingWaitMs(name) > this.#askingMsBefore(counter)) {
      return await store.look(name, 1);
    }
    if (!limit.key) return undefined;
    const claimedMs = await this.#keyClaims?.claimedInStoreMs(name, store);
    if (claimedMs) return { room: 0, waitMs: claimedMs };
    if (counter === this.#first || (store.unusedOf(name) ?? 0) >= AMPLE_STARTS) return undefined;
    return await this.#lookAtKey(counter, name, attempt);
  }

  /** Looks at a key, unless its refusal is both unlikely and cheap. */
  async #lookAtKey(
    counter: SharedCounter,
    name: string,
    attempt: Attempt,
  ): Promise<Room | undefined> {
    const isCheap = this.#first!.limit.perMs <= MAX_RISKED_PERIOD_MS;
    if (isCheap && !this.#looksLeft.get(counter)) return undefined;
    // A key's deliveries must not count on the same starts, so each waits for the one before it.
    const line = `${counter.index} ${name}`;
    const previous = this.#lastInLine.get(line);
    this.#lastInLine.set(line, attempt);
    attempt.lines.push(line);
    await previous?.ended.promise;
    // That one has just had an answer for the key.
    if (previous && counter.store.remainingWaitMs(name) <= 0) return undefined;
    const answer = await counter.store.look(name, 1);
    const looksLeft = Math.max(0, (this.#looksLeft.get(counter) ?? 0) - 1);
    this.#looksLeft.set(counter, answer.room > 0 ? looksLeft : LOOKS_AFTER_REFUSAL);
    return answer;
  }

  async #takeFrom(
    counter: SharedCounter,
    name: string,
    count: number,
    { grants }: Attempt,
  ): Promise<Room> {
    const { limit, store, spares } = counter;
    let answer: Omit<Room, "room"> = { waitMs: 1 };
    const fromStore = async (missing: number): Promise<number> => {
      const grant = await store.take(name, missing);
      answer = grant;
      return grant.taken;
    };
    if (spares) grants.set(counter, await spares.take(count, fromStore));
    const room = grants.get(counter)?.count ?? await fromStore(count);
    if (room < count && limit.key) this.#looksLeft.set(counter, LOOKS_AFTER_REFUSAL);
    return { ...answer, room };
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
    // A key's claims are not read while its wait lasts, so an early try would pass them.
    if (counter.limit.key) return 0;
    return this.#inTakingOrder.slice(0, this.#inTakingOrder.indexOf(counter))
      .reduce((sum, { limit, store }) => sum + (limit.key ? 0 : Math.floor(store.roundTrip.ms)), 0);
  }
}
