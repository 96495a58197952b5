/**
 * Merges what a queue's workers report about each URN (message type), for `status.ts`.
 *
 * To _release_ a message is to requeue it for a later delivery. A worker does so if the handler
 * defers the message, or if the URN has no handler and `onUnknownUrn` is `"release"`.
 *
 * @module
 */

import {
  byLatestFailure,
  medianOf,
  type ReleasedUrn,
  type UrnWork,
} from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** Maximum number of URNs listed per queue. */
const MAX_URNS = 50;

/** Returns one entry per URN, latest failure first. */
export function mergeUrnStats(workers: readonly FoundWorker[]): UrnWork[] {
  const urnReports = workers.flatMap(({ recent }) => recent.urns).sort(byLatestFailure);
  return [...Map.groupBy(urnReports, ({ urn }) => urn)].map(([urn, entries]): UrnWork => {
    const typicalMs = medianOf(entries.flatMap(({ typicalMs }) => typicalMs ?? []));
    const { lastError } = entries[0]!;
    return {
      urn,
      handled: entries.reduce((sum, { handled }) => sum + handled, 0),
      failed: entries.reduce((sum, { failed }) => sum + failed, 0),
      ...(typicalMs !== undefined && { typicalMs }),
      ...(lastError && { lastError }),
    };
  }).sort(byLatestFailure).slice(0, MAX_URNS);
}

/**
 * Returns the URNs that are still being released and that no worker handles, longest first.
 * Releases count as ongoing until `backByMs`, the time by which the message should have come back.
 */
export function unhandledUrns(
  workers: readonly FoundWorker[],
  nowMs: number,
): { readonly urn: string; readonly forMs: number }[] {
  // During a deploy, old workers release URNs that new workers do handle, which is not a problem.
  // A `typicalMs` proves that a handler has run, whether or not it succeeded.
  const handledUrns = new Set(
    workers.flatMap(({ recent, running }) =>
      [...recent.urns.filter(({ typicalMs }) => typicalMs !== undefined), ...running]
        .map(({ urn }) => urn)
    ),
  );
  const releaseReports = workers.flatMap(({ recent }) => recent.released ?? []);
  return [...Map.groupBy(releaseReports, ({ urn }) => urn)]
    .filter(([urn, entries]) =>
      !handledUrns.has(urn) && entries.some(({ backByMs }) => backByMs > nowMs)
    )
    .map(([urn, entries]) => ({ urn, forMs: releaseSpanMs(entries) }))
    .sort((a, b) => b.forMs - a.forMs);
}

/**
 * Returns the URNs whose messages keep being deferred while none is handled, with how long that has
 * lasted, longest duration first. A URN does not count if only one message is being deferred, or if
 * one long deferral explains the wait.
 */
export function deferredUrns(
  workers: readonly FoundWorker[],
  nowMs: number,
): { readonly urn: string; readonly forMs: number }[] {
  const statsByUrn = Map.groupBy(
    workers.flatMap(({ recent }) => recent.urns),
    ({ urn }) => urn,
  );
  const deferralReports = workers.flatMap(({ recent }) => recent.deferred ?? []);
  return [...Map.groupBy(deferralReports, ({ urn }) => urn)].flatMap(([urn, entries]) => {
    // `onlyId` is the id of a worker's only deferred message, or null if it has deferred several.
    const deferredIds = new Set(entries.map(({ deferral }) => deferral?.onlyId));
    const isSingleMessage = deferredIds.size === 1 && !deferredIds.has(null);
    if (isSingleMessage || entries.every(({ backByMs }) => backByMs <= nowMs)) return [];
    const successTimesMs = statsByUrn.get(urn)?.flatMap(({ handledAtMs }) => handledAtMs ?? []);
    const lastSuccessMs = Math.max(...successTimesMs ?? []);
    const forMs = Math.min(releaseSpanMs(entries), nowMs - lastSuccessMs);
    const longestDeferralMs = Math.max(...entries.map(({ deferral }) => deferral?.longestMs ?? 0));
    return forMs >= 2 * longestDeferralMs ? [{ urn, forMs }] : [];
  }).sort((a, b) => b.forMs - a.forMs);
}

/** Returns the time from the first release to the last, across all workers. */
function releaseSpanMs(entries: readonly ReleasedUrn[]): number {
  return Math.max(...entries.map(({ atMs }) => atMs)) -
    Math.min(...entries.map(({ sinceMs }) => sinceMs));
}
