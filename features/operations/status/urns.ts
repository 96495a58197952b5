/**
 * Joins what the workers of a queue report about each URN.
 *
 * @module
 */

import {
  byTrouble,
  medianOf,
  type ReleasedUrn,
  type UrnWork,
} from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** The most URNs of a queue. */
const MAX_URNS = 50;

/** Returns one entry for each URN, the latest failure first. Workers up to 0.6.0 report none. */
export function urnsOf(workers: readonly FoundWorker[]): UrnWork[] {
  const reports = workers.flatMap(({ recent }) => recent?.urns ?? []).sort(byTrouble);
  return [...Map.groupBy(reports, ({ urn }) => urn)].map(([urn, parts]): UrnWork => {
    const typicalMs = medianOf(parts.flatMap(({ typicalMs }) => typicalMs ?? []));
    const { lastError } = parts[0]!;
    return {
      urn,
      handled: parts.reduce((sum, { handled }) => sum + handled, 0),
      failed: parts.reduce((sum, { failed }) => sum + failed, 0),
      ...(typicalMs !== undefined && { typicalMs }),
      ...(lastError && { lastError }),
    };
  }).sort(byTrouble).slice(0, MAX_URNS);
}

/** Returns the URNs that are still being released and that no worker runs, with the duration of that. The longest is first. */
export function unhandledOf(
  workers: readonly FoundWorker[],
  nowMs: number,
): { readonly urn: string; readonly forMs: number }[] {
  // During a deploy, the old workers release what the new ones handle.
  const served = new Set(
    workers.flatMap(({ recent, running }) =>
      [...recent?.urns?.filter(({ typicalMs }) => typicalMs !== undefined) ?? [], ...running]
        .map(({ urn }) => urn)
    ),
  );
  const reports = workers.flatMap(({ recent }) => recent?.released ?? []);
  return [...Map.groupBy(reports, ({ urn }) => urn)]
    .filter(([urn, parts]) => !served.has(urn) && parts.some(({ backByMs }) => backByMs > nowMs))
    .map(([urn, parts]) => ({ urn, forMs: spanOf(parts) }))
    .sort((a, b) => b.forMs - a.forMs);
}

/**
 * Returns the URNs whose messages are deferred again and again while none is handled, with the duration of that.
 * The longest is first. One message that waits for something does not count, nor does one long delay of all.
 */
export function deferredOf(
  workers: readonly FoundWorker[],
  nowMs: number,
): { readonly urn: string; readonly forMs: number }[] {
  const work = Map.groupBy(workers.flatMap(({ recent }) => recent?.urns ?? []), ({ urn }) => urn);
  const reports = workers.flatMap(({ recent }) => recent?.deferred ?? []);
  return [...Map.groupBy(reports, ({ urn }) => urn)].flatMap(([urn, parts]) => {
    const ids = new Set(parts.map(({ deferral }) => deferral?.onlyId));
    const isOne = ids.size === 1 && !ids.has(null);
    if (isOne || parts.every(({ backByMs }) => backByMs <= nowMs)) return [];
    // A worker of 0.7.0 does not say when it has handled one.
    const successes = work.get(urn)?.filter(({ handled }) => handled > 0) ?? [];
    const handledAtMs = Math.max(...successes.map(({ handledAtMs }) => handledAtMs ?? nowMs));
    const forMs = Math.min(spanOf(parts), nowMs - handledAtMs);
    const longestMs = Math.max(...parts.map(({ deferral }) => deferral?.longestMs ?? 0));
    return forMs >= 2 * longestMs ? [{ urn, forMs }] : [];
  }).sort((a, b) => b.forMs - a.forMs);
}

function spanOf(parts: readonly ReleasedUrn[]): number {
  return Math.max(...parts.map(({ atMs }) => atMs)) -
    Math.min(...parts.map(({ sinceMs }) => sinceMs));
}
