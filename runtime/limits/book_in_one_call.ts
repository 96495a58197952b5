/**
 * Decides a booking (`bookings.ts`) with one atomic call of a built-in store's `book`.
 *
 * @module
 */

import type { Candidate } from "./candidate.ts";
import type { SharedLimit } from "./shared_limit.ts";

export type BookOutcome =
  /** Each candidate that may not start has its `obstacle`, and the others are charged. */
  | { readonly kind: "decided" }
  /** The answer came too late to use, so no obstacle is set. The store has charged `counted`. */
  | { readonly kind: "late"; readonly counted: readonly Candidate[] }
  /** The store cannot book. */
  | { readonly kind: "declined" };

const DECIDED: BookOutcome = { kind: "decided" };

export async function bookInOneCall(
  booker: SharedLimit,
  candidates: readonly Candidate[],
): Promise<BookOutcome> {
  const allCharges = candidates.flatMap(({ charges }) => charges);
  const windows = [...new Map(allCharges.map((charge) => [charge.name, charge])).values()];
  const indexByName = new Map(windows.map(({ name }, index) => [name, index]));
  const timed = await booker.book({
    windows: windows.map(({ name, shareMax, counter: { limit } }) => (
      { name, max: shareMax ?? limit.max, perMs: limit.perMs, isKeyed: limit.key !== undefined }
    )),
    messages: candidates.map(({ charges, onlyLooks, follows }) => ({
      charges: charges.map(({ name, cost }) => ({ window: indexByName.get(name)!, cost })),
      onlyLooks,
      follows: follows.map((other) => candidates.indexOf(other)).filter((index) => index >= 0),
    })),
  });
  const result = timed?.answer;
  if (result === "declined") return { kind: "declined" };
  if (timed?.isVoid) {
    const counted = candidates.filter(({ onlyLooks }, index) =>
      !onlyLooks && !result!.refusals[index]
    );
    return { kind: "late", counted };
  }
  for (const [index, { counter, name }] of windows.entries()) {
    if (result) counter.store.remember(name, result.states[index]!);
  }
  for (const [index, candidate] of candidates.entries()) {
    const { charges, inheritedObstacle } = candidate;
    const refusal = result?.refusals[index];
    if (result && !refusal) continue;
    // If the store did not answer, report the first charge as the obstacle.
    const charge = charges.find(({ name }) => indexByName.get(name) === refusal?.window);
    candidate.refuse(
      inheritedObstacle ?? { charge: charge ?? charges[0]!, waitMs: () => refusal?.waitMs ?? 0 },
    );
  }
  return DECIDED;
}
