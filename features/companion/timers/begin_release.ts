/**
 * Applies the rule of `versions.ts` to the timers that have been claimed for sending.
 *
 * A _correction_ is a version of a cancelable message that was not published by its own handler.
 * Before a correction is sent, its id's _counter_ in the store is raised to the version's _rank_. A
 * retry or a next run is _outdated_ if that counter is above its rank, or if a correction of
 * another series waits under its id. The timer under the id must be read before the counter.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { CompanionStore, CounterChange, StoredTimer } from "../store/store.ts";
import { decodeTimer, type Timer } from "./timer.ts";
import {
  counterLowering,
  counterRaise,
  counterRead,
  isCorrection,
  isOutdated,
  rankOf,
} from "./versions.ts";

export interface ClaimedTimer {
  readonly stored: StoredTimer;
  readonly timer: Timer;
}

/** What to do with claimed timers. A timer in neither list is left until its lease expires. */
export interface ReleasePlan {
  readonly toSend: ClaimedTimer[];
  /** Retries and next runs that must be removed instead. */
  readonly outdated: ClaimedTimer[];
}

/** A change to the counter of a claimed timer. */
interface CounterStep {
  readonly entry: ClaimedTimer;
  readonly change: CounterChange;
}

/**
 * Raises the counters of the claimed corrections, and judges the retries and next runs. Call it
 * after the claim and before the send. It makes no store call unless a timer is cancelable.
 */
export async function beginRelease(
  store: CompanionStore,
  claimed: readonly ClaimedTimer[],
  nowMs: number,
  signal: AbortSignal,
): Promise<ReleasePlan> {
  const corrections = claimed.filter(({ timer }) => isCorrection(timer));
  const judged = claimed.filter(({ timer }) => timer.messageVersion && !isCorrection(timer));
  if (corrections.length + judged.length === 0) return { toSend: [...claimed], outdated: [] };
  // If a timer was claimed under its message's id, then no correction was waiting there.
  const displaced = judged.filter((entry) => entry.stored.id !== mainIdOf(entry));
  // The corrections still need their raise if this read fails, so it counts as finding no timer.
  const holders = displaced.length === 0
    ? []
    : await store.find(displaced.map(mainIdOf), signal).catch(() => []);
  const waiting = new Map(displaced.map((entry, index) => [entry, decodeIfAny(holders[index])]));
  const steps = counterStepsOf(corrections, judged);
  const values = await store.change(steps.map(({ change }) => change), nowMs, signal);
  // A raise has several steps, and the map keeps the value of the last.
  const counters = new Map(steps.map(({ entry }, index) => [entry, values[index]!]));
  const outdated = judged.filter((entry) =>
    isOutdated(entry.timer.messageVersion!, waiting.get(entry), counters.get(entry)!)
  );
  const overtaken = corrections
    .map((entry) => ({ entry, excess: counters.get(entry)! - rankOf(entry.timer.messageVersion!) }))
    .filter(({ excess }) => excess > 0);
  const withheld = new Set([...outdated, ...overtaken.map(({ entry }) => entry)]);
  // If this fails, they wait for the next claim. Sent now, they would lose all their retries.
  const current = await lowerCountersOfCurrent(store, overtaken, nowMs, signal).catch(() => []);
  for (const entry of current) withheld.delete(entry);
  return { toSend: claimed.filter((entry) => !withheld.has(entry)), outdated };
}

/** Lists the changes that raise the counter of each of `toRaise`, and read that of each of `toRead`. */
function counterStepsOf(
  toRaise: readonly ClaimedTimer[],
  toRead: readonly ClaimedTimer[],
): CounterStep[] {
  const raises = toRaise.flatMap((entry) => {
    const changes = counterRaise(entry.stored.id, entry.timer.messageVersion!);
    return changes.map((change) => ({ entry, change }));
  });
  const reads = toRead.map((entry) => ({ entry, change: counterRead(mainIdOf(entry)) }));
  return [...raises, ...reads];
}

/**
 * Examines corrections whose counter exceeds their rank. If such a timer is gone, it was replaced
 * after its claim. If it is still there, it is the _current_ version, and the counter was raised by
 * a clock that is ahead. Returns the current ones, after lowering their counters to their ranks.
 */
async function lowerCountersOfCurrent(
  store: CompanionStore,
  overtaken: readonly { readonly entry: ClaimedTimer; readonly excess: number }[],
  nowMs: number,
  signal: AbortSignal,
): Promise<ClaimedTimer[]> {
  if (overtaken.length === 0) return [];
  const holders = await store.find(overtaken.map(({ entry }) => entry.stored.id), signal);
  const current = overtaken.filter(({ entry }, i) => holders[i]?.version === entry.stored.version);
  const changes = current.map(({ entry, excess }) => counterLowering(entry.stored.id, excess));
  if (changes.length > 0) await store.change(changes, nowMs, signal);
  return current.map(({ entry }) => entry);
}

/** Returns undefined for a timer that is absent or unreadable. */
function decodeIfAny(stored: Pick<StoredTimer, "data"> | undefined): Timer | undefined {
  return stored && orUndefined(() => decodeTimer(stored.data));
}

/** Returns the id that is derived from the message's `meta.id`. Only a retry can have another. */
function mainIdOf({ stored, timer }: ClaimedTimer): string {
  return timer.retryOf ?? stored.id;
}
