/**
 * Decides on a booking with `take` alone: for a custom store, or limits in different stores. A
 * refusal then wastes the grants before it. To keep that rare and cheap:
 *
 * 1. Look at the guards, and at each window that may refuse after another has granted.
 * 2. Choose the deliveries that fit into all their windows.
 * 3. Take for those, from the shortest period first, because it regains a wasted start soonest.
 * 4. Keep the grants that a key has wasted for the next messages (`spare_starts.ts`).
 *
 * @module
 */

import { type Candidate, type Charge, isAmple, type Obstacle } from "./charges.ts";
import { UNREACHABLE_MAX } from "../api/queue_options.ts";
import type { Room } from "./shared_limit.ts";

/** One window during one booking. */
interface Account extends Pick<Charge, "counter" | "name" | "shareMax"> {
  readonly charges: Map<Candidate, Charge>;
  /** What the chosen deliveries leave. Infinity if the window has not been looked at. */
  room: number;
  /** The starts that the booking has taken. */
  taken: number;
  /** The store's answers since the last take, by the size class of the cost that was asked for. */
  readonly looks: Map<number, Promise<Room>>;
}

/** Sets the obstacles of the candidates that may not start, and counts the others. */
export async function lookThenTake(candidates: readonly Candidate[]): Promise<void> {
  const accountOf = openAccounts(candidates);
  const accounts = [...new Set(accountOf.values())].sort(byPeriod);
  const quotas = accounts.filter((account) =>
    account.shareMax === undefined && lowestCostOf(account) > 0
  );
  await Promise.all(accounts.filter((account) => needsLook(account, quotas[0])).map(look));
  // Workers that ask together must agree on the order, or each could drain another window, and none
  // could start. So within a period the fullest goes first, as they all see it.
  quotas.sort((a, b) => byPeriod(a, b) || usedShareOf(b) - usedShareOf(a));
  for (const candidate of candidates) {
    const { charges, follows } = candidate;
    const lacking = charges.find((charge) =>
      accountOf.get(charge)!.room < Math.max(1, charge.cost)
    );
    candidate.obstacle = follows.find(({ obstacle }) => obstacle)?.obstacle ??
      (lacking ? obstacleOf(accountOf.get(lacking)!, lacking) : candidate.obstacle);
    for (const charge of candidate.obstacle ? [] : charges) {
      accountOf.get(charge)!.room -= charge.cost;
    }
  }
  for (const sameLimit of Map.groupBy(quotas, ({ counter }) => counter).values()) {
    await Promise.all(sameLimit.map(takeFrom));
  }
  for (const candidate of candidates) {
    // A grant may have waited here for a failing store's timeout, and belong to an earlier period.
    const failing = candidate.charges.find(({ counter }) => counter.store.failure);
    if (failing) candidate.obstacle = { charge: failing, waitMs: () => 0 };
  }
  for (const account of accounts) {
    const { counter: { store }, name, shareMax, taken } = account;
    const usedCount = totalOf(dueOf(account));
    if (taken > usedCount) store.spares?.keep(taken - usedCount);
    // A share is not worth delaying or wasting a grant, so it is only counted, and afterwards.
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

/** @param first The first window to be taken from. Its limit's refusal wastes nothing. */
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
  const due = dueOf(account);
  if (due.length === 0) return;
  const total = totalOf(due);
  // A limit without a cost, and a custom store that ignores `whole`, may grant only a part.
  const fromStore = async (count: number): Promise<number> =>
    store.remainingWaitMs(name) > 0
      ? 0
      : await store.take(name, { count, ...turns && { whole: true } });
  account.taken = await (store.spares?.take(total, fromStore) ?? fromStore(total));
  looks.clear();
  let room = account.taken;
  for (const [candidate, charge] of due) {
    if (charge.cost <= room) room -= charge.cost;
    else candidate.obstacle = obstacleOf(account, charge);
  }
}

function dueOf({ charges }: Account): [Candidate, Charge][] {
  return [...charges].filter(([{ obstacle, onlyLooks }]) => !obstacle && !onlyLooks);
}

function totalOf(due: readonly [Candidate, Charge][]): number {
  return due.reduce((sum, [, { cost }]) => sum + cost, 0);
}

function lowestCostOf({ charges }: Account): number {
  return Math.min(...charges.values().map(({ cost }) => cost));
}

function byPeriod(a: Account, b: Account): number {
  return a.counter.limit.perMs - b.counter.limit.perMs;
}

/** A window without a look counts as full unless it is ample, because it must then go first. */
function usedShareOf({ counter, room, charges }: Account): number {
  const [charge] = charges.values();
  return room === Infinity ? Number(!isAmple(charge!)) : 1 - room / counter.limit.max;
}

function sizeClassOf(cost: number): number {
  return Math.floor(Math.log2(cost));
}
