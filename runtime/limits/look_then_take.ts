/**
 * Decides a booking (`bookings.ts`) with one `take` per window, for a custom store or for limits in
 * different stores. If a window refuses, the starts already taken are wasted. To limit that waste:
 *
 * 1. _Look_ (read without taking) at the guards, and at each window that may refuse after another
 *    has granted.
 * 2. Choose the deliveries that fit into all their windows.
 * 3. Take their starts, shortest period first, because that window regains a wasted start soonest.
 * 4. If a keyed limit still refuses, keep the wasted starts for later messages (`spare_starts.ts`).
 *
 * @module
 */

import { type Candidate, type Charge, isAmple, type Obstacle } from "./charges.ts";
import { UNREACHABLE_MAX } from "../api/queue_options.ts";
import type { Room } from "./shared_limit.ts";

/** One window during one booking. */
interface Account extends Pick<Charge, "counter" | "name" | "shareMax"> {
  readonly charges: Map<Candidate, Charge>;
  /** The starts left after the chosen deliveries. Infinity if the window was not looked at. */
  room: number;
  taken: number;
  /** The store's answers since the last take, by `sizeClassOf` the cost. */
  readonly looks: Map<number, Promise<Room>>;
}

/** Sets `obstacle` on the candidates that may not start, and charges the others. */
export async function lookThenTake(candidates: readonly Candidate[]): Promise<void> {
  const accountOf = openAccounts(candidates);
  const accounts = [...new Set(accountOf.values())].sort(byPeriod);
  const quotas = accounts.filter((account) =>
    account.shareMax === undefined && lowestCostOf(account) > 0
  );
  await Promise.all(accounts.filter((account) => needsLook(account, quotas[0])).map(look));
  // Concurrent workers must take in the same order, or each could drain a different window, and
  // none could start. So among equal periods, they all take from the fullest window first.
  quotas.sort((a, b) => byPeriod(a, b) || fullnessOf(b) - fullnessOf(a));
  for (const candidate of candidates) {
    const { charges, follows } = candidate;
    const unfitting = charges.find((charge) =>
      accountOf.get(charge)!.room < Math.max(1, charge.cost)
    );
    candidate.obstacle = follows.find(({ obstacle }) => obstacle)?.obstacle ??
      (unfitting ? obstacleOf(accountOf.get(unfitting)!, unfitting) : candidate.obstacle);
    for (const charge of candidate.obstacle ? [] : charges) {
      accountOf.get(charge)!.room -= charge.cost;
    }
  }
  for (const sameLimit of Map.groupBy(quotas, ({ counter }) => counter).values()) {
    await Promise.all(sameLimit.map(takeFrom));
  }
  for (const candidate of candidates) {
    // Refuse if a store is failing: while its call timed out, the other grants may have expired.
    const failing = candidate.charges.find(({ counter }) => counter.store.failure);
    if (failing) candidate.obstacle = { charge: failing, waitMs: () => 0 };
  }
  for (const account of accounts) {
    const { counter: { store }, name, shareMax, taken } = account;
    const usedCount = totalOf(payableOf(account));
    if (taken > usedCount) store.spares?.keep(taken - usedCount);
    // Count a share window last, and without a limit, so that it never delays or wastes a grant.
    if (shareMax && usedCount > 0) {
      void store.take(name, { count: usedCount, max: UNREACHABLE_MAX });
    }
  }
}

function openAccounts(candidates: readonly Candidate[]): Map<Charge, Account> {
  const accountOf = new Map<Charge, Account>();
  const byWindow = new Map<string, Account>();
  for (const candidate of candidates) {
    for (const charge of candidate.charges) {
      const { counter, name } = charge;
      const account = byWindow.get(`${counter.index} ${name}`) ??
        { ...charge, charges: new Map(), room: Infinity, taken: 0, looks: new Map() };
      byWindow.set(`${counter.index} ${name}`, account);
      accountOf.set(charge, account);
      account.charges.set(candidate, charge);
    }
  }
  return accountOf;
}

/** @param first The window that is taken from first. A refusal by its limit wastes nothing. */
function needsLook({ counter, charges, shareMax }: Account, first: Account | undefined): boolean {
  const [charge] = charges.values();
  if (charge!.cost === 0) return true;
  if (shareMax !== undefined) return shareMax < UNREACHABLE_MAX;
  if (counter.turns) return true;
  const isTakenFirst = counter === first?.counter &&
    charges.keys().every(({ onlyLooks }) => !onlyLooks);
  return !isTakenFirst && !isAmple(charge!);
}

async function look(account: Account): Promise<void> {
  const { room } = await lookFor(account, lowestCostOf(account));
  const { name, store: { spares } } = account.counter;
  account.room = room + (spares && account.name === name ? spares.count : 0);
}

/**
 * Asks whether a cost fits, and if not, when. Costs within a factor of two share the answer for the
 * cheapest of them, which is a lower bound for the others. That bounds the calls of a booking.
 */
function lookFor(
  { counter, name, shareMax, charges, looks }: Account,
  cost: number,
): Promise<Room> {
  const sizeClass = sizeClassOf(cost);
  if (!looks.has(sizeClass)) {
    const waitingCosts = [...charges].flatMap(([{ obstacle }, other]) =>
      obstacle && sizeClassOf(other.cost) === sizeClass ? other.cost : []
    );
    looks.set(
      sizeClass,
      counter.store.look(name, Math.max(1, Math.min(cost, ...waitingCosts)), shareMax),
    );
  }
  return looks.get(sizeClass)!;
}

function obstacleOf(account: Account, charge: Charge): Obstacle {
  const { counter: { store }, name, cost } = charge;
  const waitMs = async (): Promise<number> =>
    cost > 1 ? (await lookFor(account, cost)).waitMs : Math.max(0, store.remainingWaitMs(name));
  return { charge, waitMs };
}

async function takeFrom(account: Account): Promise<void> {
  const { counter: { store, turns }, name, looks } = account;
  const payable = payableOf(account);
  if (payable.length === 0) return;
  const total = totalOf(payable);
  // A limit without a cost, and a custom store that ignores `whole`, may grant only a part.
  const fromStore = async (count: number): Promise<number> =>
    store.remainingWaitMs(name) > 0
      ? 0
      : await store.take(name, { count, ...turns && { whole: true } });
  account.taken = await (store.spares?.take(total, fromStore) ?? fromStore(total));
  looks.clear();
  let room = account.taken;
  for (const [candidate, charge] of payable) {
    if (charge.cost <= room) room -= charge.cost;
    else candidate.obstacle = obstacleOf(account, charge);
  }
}

function payableOf({ charges }: Account): [Candidate, Charge][] {
  return [...charges].filter(([{ obstacle, onlyLooks }]) => !obstacle && !onlyLooks);
}

function totalOf(payable: readonly [Candidate, Charge][]): number {
  return payable.reduce((sum, [, { cost }]) => sum + cost, 0);
}

function lowestCostOf({ charges }: Account): number {
  return Math.min(...charges.values().map(({ cost }) => cost));
}

function byPeriod(a: Account, b: Account): number {
  return a.counter.limit.perMs - b.counter.limit.perMs;
}

/**
 * Returns the used fraction. Without a look, an ample window counts as empty. Any other counts as
 * full, because `needsLook` has assumed that it is taken from first.
 */
function fullnessOf({ counter, room, charges }: Account): number {
  const [charge] = charges.values();
  return room === Infinity ? Number(!isAmple(charge!)) : 1 - room / counter.limit.max;
}

function sizeClassOf(cost: number): number {
  return Math.floor(Math.log2(cost));
}
