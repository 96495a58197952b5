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

import { UNREACHABLE_MAX } from "../api/queue_options.ts";
import type { Candidate } from "./candidate.ts";
import { type Charge, isAmple } from "./charges.ts";
import { WindowAccount } from "./window_account.ts";

/** Refuses the candidates that may not start, and charges the others. */
export async function lookThenTake(candidates: readonly Candidate[]): Promise<void> {
  const accountOf = openAccounts(candidates);
  const accounts = [...new Set(accountOf.values())].sort(byPeriod);
  const quotas = accounts.filter(({ kind }) => kind === "quota");
  const toLookAt = accounts.filter((account) => needsLook(account, quotas[0]));
  await Promise.all(toLookAt.map((account) => account.look()));
  // Concurrent workers must take in the same order, or each could drain a different window, and
  // none could start. So among equal periods, they all take from the fullest window first.
  quotas.sort((a, b) => byPeriod(a, b) || fullnessOf(b) - fullnessOf(a));
  // Each of the next steps refuses more candidates, and a window is charged only for the others.
  refuseUnfitting(candidates, accountOf);
  for (const sameLimit of Map.groupBy(quotas, ({ counter }) => counter).values()) {
    await Promise.all(sameLimit.map((account) => account.take()));
  }
  refuseIfStoreFails(candidates);
  for (const account of accounts) account.close();
}

function openAccounts(candidates: readonly Candidate[]): Map<Charge, WindowAccount> {
  const accountOf = new Map<Charge, WindowAccount>();
  const byWindow = new Map<string, WindowAccount>();
  for (const candidate of candidates) {
    for (const charge of candidate.charges) {
      const window = `${charge.counter.index} ${charge.name}`;
      const account = byWindow.get(window) ?? new WindowAccount(charge);
      byWindow.set(window, account);
      accountOf.set(charge, account);
      account.add(candidate, charge);
    }
  }
  return accountOf;
}

/** @param first The window that is taken from first. A refusal by its limit wastes nothing. */
function needsLook(account: WindowAccount, first: WindowAccount | undefined): boolean {
  const { counter, firstCharge, shareMax } = account;
  const isGuarded = firstCharge.cost === 0;
  if (isGuarded) return true;
  if (shareMax !== undefined) return shareMax < UNREACHABLE_MAX;
  if (counter.turns) return true;
  const isTakenFirst = counter === first?.counter && account.chargesAll;
  return !isTakenFirst && !isAmple(firstCharge);
}

/** Deals the room that the looks have found, in order. A window without a look refuses nothing. */
function refuseUnfitting(
  candidates: readonly Candidate[],
  accountOf: ReadonlyMap<Charge, WindowAccount>,
): void {
  for (const candidate of candidates) {
    const { charges, inheritedObstacle } = candidate;
    const unfitting = charges.find((charge) => accountOf.get(charge)!.lacksRoomFor(charge));
    if (inheritedObstacle) candidate.refuse(inheritedObstacle);
    else if (unfitting) candidate.refuse(accountOf.get(unfitting)!.obstacleOf(unfitting));
    if (candidate.obstacle) continue;
    for (const charge of charges) accountOf.get(charge)!.setAside(charge);
  }
}

/** While one store's call timed out, the other stores' grants may have expired. */
function refuseIfStoreFails(candidates: readonly Candidate[]): void {
  for (const candidate of candidates) {
    const failing = candidate.charges.find(({ counter }) => counter.store.failure);
    if (failing) candidate.refuse({ charge: failing, waitMs: () => 0 });
  }
}

function byPeriod(a: WindowAccount, b: WindowAccount): number {
  return a.counter.limit.perMs - b.counter.limit.perMs;
}

/**
 * Returns the used fraction. If that is unknown, an ample window counts as empty. Any other counts
 * as full, because `needsLook` has assumed that it is taken from first.
 */
function fullnessOf(account: WindowAccount): number {
  return account.usedFraction ?? Number(!isAmple(account.firstCharge));
}
