/**
 * Computes how a shared cap's record should look after one worker's sync. It has no effects.
 *
 * The permits are dealt in the order of the entries (`deal.ts`). If some workers get no share, the
 * others _take turns_: each moves its entry to the end of the record when its turn is over, and
 * gives up its permits as its handlers finish.
 *
 * @module
 */

import type { ReadContext, Reading } from "./cap_reader.ts";
import { type CapEntry, dueAtMsOf } from "./cap_record.ts";
import { deal, lowestMax } from "./deal.ts";

export interface SyncContext extends ReadContext {
  /** False just after a store failure, until all running handlers must have been listed again. */
  readonly mayGain: boolean;
  /** Shifts this worker's reads against those of the others. */
  readonly phaseMs: number;
  /** How long this worker keeps its permits if it falls silent. */
  readonly leaseMs: number;
}

/** What this worker asks for. */
interface Request extends Pick<CapEntry, "wanted" | "max"> {
  readonly inUse: number;
  readonly isTurnOver: boolean;
}

/** `wanted` and `held` are those of this worker's new entry. It has none if `wanted` is 0. */
export interface Proposal extends Pick<CapEntry, "wanted" | "held"> {
  readonly entries: readonly CapEntry[];
  /** The permits that the worker may use once the store has these entries. */
  readonly usable: number;
  /** What the worker's stored entry holds. Undefined if it has none. */
  readonly formerHeld: number | undefined;
  /** True if entries come, go or move, or the shares change, so that other workers must know. */
  readonly changesOthers: boolean;
  /** True if another worker wants more than it holds. */
  readonly isWantedByOthers: boolean;
  /** True if the record would be due for a sweep. */
  readonly isOverdue: boolean;
  /** True if the worker may use fewer permits than it wants and the cap allows. */
  readonly isShort: boolean;
  /** True if another worker has yet to give up part of this worker's share, or does so next. */
  readonly isNext: boolean;
  /** True if this worker has a share, while another that wants a permit has none. */
  readonly leavesOthersOut: boolean;
}

export function propose(
  { storedCount, living }: Reading,
  { wanted, inUse, max, isTurnOver }: Request,
  { worker, unixMs, mayGain, leaseMs }: SyncContext,
): Proposal {
  const former = living.find((entry) => entry.worker === worker);
  const others = living.filter((entry) => entry !== former);
  const atMs = Math.max(unixMs, (former?.atMs ?? 0) + 1);
  // The deal does not depend on `held`, which follows from it.
  const draft = { worker, held: 0, wanted, max, atMs, leaseMs };
  const atEnd = [...others, draft];
  const inPlace = former ? living.map((entry) => entry === former ? draft : entry) : atEnd;
  const endsTurn = isTurnOver && dealTo(draft, inPlace).leavesOthersOut;
  const drafts = wanted === 0 ? others : endsTurn ? atEnd : inPlace;

  const { shares, share, isFirstLeftOut, leavesOthersOut } = dealTo(draft, drafts);
  const free = lowestMax(drafts) - others.reduce((sum, { held }) => sum + held, 0);
  const usable = Math.max(0, Math.min(share, free, mayGain ? Infinity : former?.held ?? 0));
  const held = Math.max(usable, inUse);
  const entries = drafts.map((entry) => entry === draft ? { ...draft, held } : entry);
  return {
    entries,
    wanted,
    held,
    usable,
    formerHeld: former?.held,
    changesOthers: entries.length !== storedCount || living.length < storedCount || endsTurn ||
      String(shares) !== String(deal(living)),
    isWantedByOthers: others.some((entry) => entry.wanted > entry.held),
    isOverdue: dueAtMsOf(entries) <= unixMs,
    isShort: usable < Math.min(wanted, lowestMax(entries)),
    isNext: share > held || isFirstLeftOut,
    leavesOthersOut,
  };
}

/** Deals the permits, and returns how `own` fares. Its share is 0 if it is not in `entries`. */
function dealTo(
  own: CapEntry,
  entries: readonly CapEntry[],
): { shares: number[]; share: number; isFirstLeftOut: boolean; leavesOthersOut: boolean } {
  const shares = deal(entries);
  const share = shares[entries.indexOf(own)] ?? 0;
  const firstLeftOut = entries.find(({ wanted }, index) => wanted > 0 && shares[index] === 0);
  const leavesOthersOut = share > 0 && firstLeftOut !== undefined;
  return { shares, share, isFirstLeftOut: firstLeftOut === own, leavesOthersOut };
}
