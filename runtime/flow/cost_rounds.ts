/**
 * Asks a queue's shared rate limits for starts, if any of them has a `cost`.
 *
 * A store never refunds, so taking from one limit after the other would waste tokens whenever a later
 * limit refuses. The waiting deliveries are therefore collected into one _round_ at a time:
 *
 * 1. Look at every counter, and at any claim or turn on it.
 * 2. Choose the deliveries that fit into all their counters, the oldest promise first.
 * 3. Take for those, from the shortest period first. Within one period the fullest counter goes first,
 *    since it is the likeliest to refuse.
 * 4. Find out when the others will fit.
 *
 * A job may turn out to be cancelled. At its start it only looks, and it takes in a second round,
 * just before the user's code. If slow plugins keep making it miss the room, it takes at its start.
 *
 * @module
 */

import { isYieldLimit } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { CostTurns } from "./cost_turns.ts";
import {
  cheapestToWasteFirst,
  type Counter,
  counterNameFor,
  type Refusal,
  type Refuse,
} from "./counters.ts";
import type { KeyClaims } from "./key_claims.ts";
import type { Room, SharedLimit } from "./shared_limit.ts";
import type { Granted, SpareStarts } from "./spare_starts.ts";

/** The wait of a delivery whose room was taken by another in the same moment. */
const RACE_WAIT_MS = 20;

/** After this many looks whose room was gone at the user's code, a job takes its cost at its start. */
const MAX_LOOKS = 2;

export interface SharedCounter extends Counter {
  readonly store: SharedLimit;
  /** Set if the limit has a cost. */
  readonly turns?: CostTurns | undefined;
  /** Set for a limit without a key, if the queue has a shared limit with one and a longer period. */
  readonly spares?: SpareStarts | undefined;
}

/** One name of a counter, during one round. */
interface Account {
  readonly counter: SharedCounter;
  readonly name: string;
  readonly charges: Charge[];
  /** What the chosen deliveries leave. */
  room: number;
  claimedMs: number;
  /** What the round has taken, if the counter has `spares`. */
  granted?: Granted | undefined;
  /** The store's answers since the last take, by the size class of the cost that was asked for. */
  readonly looks: Map<number, Promise<Room>>;
}

/** What one delivery needs from one account. */
interface Charge {
  readonly candidate: Candidate;
  readonly account: Account;
  readonly cost: number;
}

interface Candidate {
  readonly active: ActiveDelivery;
  readonly charges: Charge[];
  /** True for a job that only looks at its start. */
  readonly takesLater: boolean;
  /** True if it need not yield to the higher queues of `priority`. */
  readonly ignoresClaims: boolean;
  /** Unset while the delivery may start. */
  obstacle?: Obstacle | undefined;
}

/** A refusal, or else the charge that lacks room, whose wait is not known yet. */
type Obstacle = { readonly refusal: Refusal } | { readonly lacking: Charge };

/** One call of `take`: a single delivery, or the members of a batch in their order. */
interface Request {
  readonly deliveries: readonly ActiveDelivery[];
  readonly onRefused: Refuse;
  resolve(granted: readonly ActiveDelivery[]): void;
}

/** The rounds of one queue. */
export class CostRounds {
  readonly #counters: readonly SharedCounter[];
  readonly #keyClaims: KeyClaims | undefined;
  readonly #ignoresClaims: (active: ActiveDelivery) => boolean;
  /** How often a job has been let start after only a look. See `MAX_LOOKS`. */
  readonly #lookCounts: WeakMap<ActiveDelivery, number> = new WeakMap();
  #requests: Request[] = [];
  #isServing = false;

  /** @param counters Those with a key come first, so that a full key takes no turn of all keys. */
  constructor(
    counters: readonly SharedCounter[],
    keyClaims: KeyClaims | undefined,
    ignoresClaims: (active: ActiveDelivery) => boolean,
  ) {
    this.#counters = counters;
    this.#keyClaims = keyClaims;
    this.#ignoresClaims = ignoresClaims;
  }

  /** Returns the deliveries that may start. It never rejects. */
  take(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    return new Promise((resolve) => {
      this.#requests.push({ deliveries, onRefused, resolve });
      if (this.#isServing) return;
      this.#isServing = true;
      // The deliveries that fill the other free slots in this tick join the same round.
      queueMicrotask(() => void this.#serve());
    });
  }

  async #serve(): Promise<void> {
    while (this.#requests.length > 0) {
      const requests = this.#requests;
      this.#requests = [];
      await this.#runRound(requests);
    }
    this.#isServing = false;
  }

  async #runRound(requests: readonly Request[]): Promise<void> {
    const accounts = new Map<string, Account>();
    const groups = requests.map((request) => {
      const candidates = request.deliveries.map((active) => this.#enter(active, accounts));
      return { request, candidates, promisedAtMs: Math.min(...candidates.map(promisedAtMsOf)) };
    });
    groups.sort((a, b) => a.promisedAtMs === b.promisedAtMs ? 0 : a.promisedAtMs - b.promisedAtMs);
    await Promise.all([...accounts.values()].map((account) => this.#look(account)));
    // Workers that ask together must agree on the order, or each could drain another counter, and
    // none could start. So it depends on what they all see, and not on this round's choice.
    const inTakingOrder = [...accounts.values()].sort((a, b) =>
      cheapestToWasteFirst(a.counter, b.counter) || freeShareOf(a) - freeShareOf(b)
    );
    for (const { candidates } of groups) choose(candidates);
    for (const sameCounter of Map.groupBy(inTakingOrder, ({ counter }) => counter).values()) {
      await Promise.all(sameCounter.map(takeFrom));
    }
    for (const account of inTakingOrder) keepUnused(account);
    await Promise.all(groups.map(({ request, candidates }) => this.#answer(request, candidates)));
  }

  #enter(active: ActiveDelivery, accounts: Map<string, Account>): Candidate {
    const names = this.#counters.map((counter) => counterNameFor(counter, active));
    const isJobAtStart = active.placement.mayBeCancelled === true && !active.isAtWork;
    const hasCost = this.#counters.some(({ turns }, index) => turns && names[index] !== undefined);
    const mayOnlyLook = isJobAtStart && hasCost;
    // A job that holds up others skips a look now and then, so that its run can notice a cancel.
    const skipsLook = mayOnlyLook &&
      this.#counters.some(({ turns }, index) => turns?.isDueForCheck(active, names[index] ?? ""));
    const hasLooksLeft = (this.#lookCounts.get(active) ?? 0) < MAX_LOOKS;
    const takesLater = skipsLook || (mayOnlyLook && hasLooksLeft);
    const ignoresClaims = this.#ignoresClaims(active);
    const candidate: Candidate = { active, charges: [], takesLater, ignoresClaims };
    if (skipsLook) return candidate;
    for (const [index, counter] of this.#counters.entries()) {
      const name = names[index];
      if (name === undefined || (ignoresClaims && isYieldLimit(counter.limit))) continue;
      const account: Account = accounts.get(`${index} ${name}`) ??
        { counter, name, charges: [], room: 0, claimedMs: 0, looks: new Map() };
      accounts.set(`${index} ${name}`, account);
      const charge = { candidate, account, cost: counter.turns?.weigh(active) ?? 1 };
      account.charges.push(charge);
      candidate.charges.push(charge);
    }
    return candidate;
  }

  async #look(account: Account): Promise<void> {
    const { counter: { limit, store, turns }, name, charges } = account;
    const claimedMs = limit.key && this.#keyClaims?.claimedInStoreMs(name, store);
    if (claimedMs) account.claimedMs = await claimedMs;
    // A delivery that is known to wait for a claim or a turn needs no answer.
    const asking = charges.filter(({ candidate: { active, ignoresClaims } }) =>
      (account.claimedMs === 0 || ignoresClaims) && !turns?.turnWaitMs(active, name)
    );
    if (asking.length === 0) return;
    const [{ room }] = await Promise.all([
      lookFor(asking.reduce((a, b) => b.cost < a.cost ? b : a)),
      turns?.readTurns(asking.map(({ candidate }) => candidate.active), name),
    ]);
    account.room = room + (account.counter.spares?.count ?? 0);
  }

  async #answer({ onRefused, resolve }: Request, candidates: readonly Candidate[]): Promise<void> {
    const granted: ActiveDelivery[] = [];
    // Ask for all the waits at once, because the granted members of a batch start only afterwards.
    const refusals = await Promise.all(
      candidates.map(({ obstacle }) => obstacle && refusalOf(obstacle)),
    );
    for (const [index, { active, charges, takesLater }] of candidates.entries()) {
      const refusal = refusals[index];
      // A grant may have waited here for a failing store's timeout, and belong to an earlier period.
      const failing = charges.find(({ account }) => account.counter.store.failure);
      if (failing) onRefused(active, storeRefusalOf(failing));
      else if (refusal) onRefused(active, refusal);
      else {
        granted.push(active);
        if (takesLater) this.#postponeTake(active, charges.length > 0);
        else for (const { account } of charges) account.counter.turns?.forget(active, account.name);
      }
    }
    resolve(granted);
  }

  #postponeTake(active: ActiveDelivery, hasLooked: boolean): void {
    active.chargePoint = "atUserCode";
    if (hasLooked) this.#lookCounts.set(active, (this.#lookCounts.get(active) ?? 0) + 1);
  }
}

/** Sets the obstacle of each candidate of one request, or else deducts its costs from the room. */
function choose(candidates: readonly Candidate[]): void {
  const refused: Candidate[] = [];
  for (const candidate of candidates) {
    // A batch keeps the order of a partition or key, so a later member could not use its grant.
    candidate.obstacle = refused.find(({ active }) => sharesLine(active, candidate.active))
      ?.obstacle ?? findObstacle(candidate);
    if (candidate.obstacle) refused.push(candidate);
    else for (const { account, cost } of candidate.charges) account.room -= cost;
  }
}

function findObstacle({ active, charges, ignoresClaims }: Candidate): Obstacle | undefined {
  for (const charge of charges) {
    const { account: { counter: { turns }, name, room, claimedMs }, cost } = charge;
    if (claimedMs > 0 && !ignoresClaims) return { refusal: plainRefusalOf(charge, claimedMs) };
    const turnMs = turns?.turnWaitMs(active, name) ?? 0;
    if (turnMs > 0) return { refusal: turns!.refuseForTurn(active, name, turnMs) };
    if (cost > room) return { lacking: charge };
  }
  return undefined;
}

async function takeFrom(account: Account): Promise<void> {
  const { counter: { store, turns, spares }, name, looks } = account;
  const due = dueChargesOf(account);
  if (due.length === 0) return;
  const total = totalOf(due);
  // A limit without a cost, and a custom store that ignores `whole`, may grant only a part.
  const fromStore = (count: number): Promise<number> =>
    store.takeNow(name, count, turns !== undefined);
  account.granted = spares && await spares.take(total, fromStore);
  const taken = account.granted?.count ?? await fromStore(total);
  looks.clear();
  // If another worker has taken some of the room, the rest may still suffice for some deliveries,
  // whose grants from other counters would otherwise be wasted.
  const left = turns && taken === 0 ? store.unusedOf(name) ?? 0 : 0;
  const triesAgain = left > 0 && left < total;
  let room = triesAgain ? left : taken;
  for (const charge of due) {
    if (charge.cost <= room) room -= charge.cost;
    else charge.candidate.obstacle = { lacking: charge };
  }
  if (triesAgain) await takeFrom(account);
}

function keepUnused(account: Account): void {
  const { counter: { spares }, granted } = account;
  if (granted) spares!.keep(granted, totalOf(dueChargesOf(account)));
}

function dueChargesOf({ charges }: Account): Charge[] {
  return charges.filter(({ candidate }) => !candidate.obstacle && !candidate.takesLater);
}

function totalOf(charges: readonly Charge[]): number {
  return charges.reduce((sum, { cost }) => sum + cost, 0);
}

/**
 * Asks whether a charge fits, and if not, when. Costs within a factor of two share the answer for the
 * cheapest of them, which is a lower bound for the others. That bounds the calls of a round.
 */
function lookFor({ account, cost }: Charge): Promise<Room> {
  const { counter: { store }, name, charges, looks } = account;
  const sizeClass = sizeClassOf(cost);
  if (!looks.has(sizeClass)) {
    const cheapest = charges.reduce((least, other) => {
      const isWaiting = other.candidate.obstacle !== undefined;
      return isWaiting && sizeClassOf(other.cost) === sizeClass
        ? Math.min(least, other.cost)
        : least;
    }, cost);
    looks.set(sizeClass, store.look(name, cheapest));
  }
  return looks.get(sizeClass)!;
}

async function refusalOf(obstacle: Obstacle): Promise<Refusal> {
  if ("refusal" in obstacle) return obstacle.refusal;
  const { lacking: charge } = obstacle;
  const { account: { counter: { store, turns }, name }, candidate: { active } } = charge;
  const { waitMs, unused = 0 } = await lookFor(charge);
  if (store.failure) return storeRefusalOf(charge);
  // With `unused` starts, an HTTP 429 has paused the counter, and no message is taking the room.
  if (turns === undefined || unused > 0) {
    return { ...plainRefusalOf(charge, waitMs || RACE_WAIT_MS), unused };
  }
  return turns.refuseForRoom(active, name, waitMs || RACE_WAIT_MS);
}

function storeRefusalOf(charge: Charge): Refusal {
  const { counter: { store }, name } = charge.account;
  return plainRefusalOf(charge, Math.max(1, store.remainingWaitMs(name)));
}

function plainRefusalOf({ account: { counter, name }, cost }: Charge, waitMs: number): Refusal {
  return { limit: counter.limit, name, waitMs, cost: counter.turns && cost };
}

function promisedAtMsOf({ active, charges }: Candidate): number {
  return Math.min(
    ...charges.map(({ account }) =>
      account.counter.turns?.promisedAtMs(active, account.name) ?? Infinity
    ),
  );
}

function freeShareOf({ counter, room }: Account): number {
  return room / counter.limit.max;
}

function sizeClassOf(cost: number): number {
  return Math.floor(Math.log2(cost));
}

function sharesLine(a: ActiveDelivery, b: ActiveDelivery): boolean {
  const [unit, key] = [a.delivery.orderingUnit, a.placement.key];
  return (unit !== undefined && unit === b.delivery.orderingUnit) ||
    (key !== undefined && key === b.placement.key);
}
