/**
 * Joins what the workers of a queue report about each URN.
 *
 * @module
 */

import { byTrouble, medianOf, type ReleasedUrn, type UrnWork } from "../companion/worker_row.ts";
import type { FoundWorker } from "./workers.ts";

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

function spanOf(parts: readonly ReleasedUrn[]): number {
  return Math.max(...parts.map(({ atMs }) => atMs)) -
    Math.min(...parts.map(({ sinceMs }) => sinceMs));
}
