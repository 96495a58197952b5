/**
 * Finds the configured limits that hold back a worker's messages, for its status report. It reads
 * only the worker's memory.
 *
 * @module
 */

import type { Flow, RateLimitOptions } from "../api/flow_options.ts";
import { groupNameOf, isSharedTotal, isYieldLimit } from "../api/queue_options.ts";
import type { KeyLoad, LineCounts, QueueShare, ReachedLimit, Waits } from "../api/waits.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { counterNameOf } from "../limits/counters.ts";
import type { RateLimits } from "../limits/rate_limits.ts";
import { findHolds, isRateLimited } from "./holds.ts";
import type { Situation } from "./situation.ts";

const MAX_LISTED_KEYS = 5;

/** A key may be personal data, so a report stops naming it this long after its last refusal. */
const REFUSED_KEY_MS = 60_000;

/** Returns what holds the worker back, or undefined if there is nothing to report. */
export function describeWaits(
  situation: Situation,
  keyBacklog: Waits["keyBacklog"],
  lineCounts: LineCounts = new Map(),
): Waits | undefined {
  const { env, manager: { backlog } } = situation;
  const allWaitingOf = ({ waiting, inLine = 0 }: KeyLoad): number => waiting + inLine;
  const keys = keyLoads(situation, lineCounts)
    .sort((a, b) => allWaitingOf(b) - allWaitingOf(a) || b.running - a.running)
    .slice(0, MAX_LISTED_KEYS);
  const listedInLine = keys.reduce((sum, { inLine = 0 }) => sum + inLine, 0);
  const allInLine = lineCounts.values().reduce((sum, count) => sum + count, 0);
  const rateLimits = reachedLimits(situation);
  const fullCap = waitsForFullCap(situation) && env.flow.shared?.max;
  const share = (fullCap || rateLimits.some(({ hasKey }) => !hasKey)) && shareOf(situation);
  const behind = queuesAhead(situation);
  const waits = {
    ...(keys.length > 0 && { keys }),
    ...(listedInLine > 0 && { othersInLine: allInLine - listedInLine }),
    ...(keyBacklog && { keyBacklog }),
    ...(fullCap && { fullCap }),
    ...(rateLimits.length > 0 && { rateLimits }),
    ...(share && { share }),
    ...(behind.length > 0 && { behind }),
  };
  return Object.keys(waits).length > 0 ? { held: backlog.size, ...waits } : undefined;
}

/** Counts the messages that have not requested a permit yet, because their key is at its cap. */
export function countQueuedForPermits({ env, manager }: Situation): number {
  const cap = env.flow.shared?.perKey;
  if (cap === undefined) return 0;
  return [...groupByKey(manager.deliveries()).values()]
    .filter((deliveries) => isAtCap(deliveries, cap))
    .flat().filter(({ state }) => state === "queued").length;
}

function groupByKey(deliveries: Iterable<ActiveDelivery>): Map<string, ActiveDelivery[]> {
  const groups = Map.groupBy(deliveries, ({ placement }) => placement.key);
  groups.delete(undefined);
  return groups as Map<string, ActiveDelivery[]>;
}

function isAtCap(deliveries: readonly ActiveDelivery[], cap: number): boolean {
  return deliveries.some(({ state }) => state === "awaitingPermit") ||
    deliveries.filter(({ isAtWork }) => isAtWork).length >= cap;
}

function keyLoads({ env: { flow }, manager }: Situation, lineCounts: LineCounts): KeyLoad[] {
  const sharedCap = flow.shared?.perKey;
  const localCap = flow.byKey?.perKey ?? sharedCap;
  if (localCap === undefined) return [];
  const deliveriesByKey = groupByKey(manager.deliveries());
  const keys = new Set([...deliveriesByKey.keys(), ...lineCounts.keys()]);
  return [...keys].filter((key) => key !== undefined).map((key) => {
    const deliveries = deliveriesByKey.get(key) ?? [];
    const running = deliveries.filter(({ isAtWork }) => isAtWork).length;
    const waiting = deliveries.filter(({ isInBacklog }) => isInBacklog).length;
    // With both caps, report the shared one, unless this worker has reached a lower local cap.
    const isShared = sharedCap !== undefined && (sharedCap <= localCap || running < localCap);
    const cap = isShared ? sharedCap : localCap;
    const load = { key, running, waiting, cap, isShared, isAtCap: isAtCap(deliveries, cap) };
    const inLine = lineCounts.get(key) ?? 0;
    return inLine > cap ? { ...load, inLine } : load;
  }).filter(mayExplainWait);
}

/**
 * A key may be personal data, so it is reported only if it may explain a wait. A key that only runs
 * here can qualify, because under a shared cap or `fair` its waiting messages may be elsewhere.
 */
function mayExplainWait({ running, waiting, inLine = 0, cap, isShared }: KeyLoad): boolean {
  return waiting + inLine > 0 || (isShared ? running > 0 : cap > 1 && running >= cap);
}

function waitsForFullCap({ env, manager: { backlog: { permits } }, seat }: Situation): boolean {
  if (!permits?.isTotalFull) return false;
  // A queue with a weight may receive nothing until its turn, so that no message awaits a permit.
  const awaitsTurn = env.flow.weights !== undefined && seat?.stallReason === "priority";
  return permits.counts.waiting > 0 || awaitsTurn;
}

function reachedLimits(situation: Situation): ReachedLimit[] {
  const { env, manager, gate: { limits }, seat } = situation;
  if (limits === undefined) return [];
  const { lastRefusal, size: waitingCount } = manager.backlog.limitWaits;
  const nowMs = env.clock.elapsed();
  const holds = findHolds(situation);
  let usedUp: readonly RateLimitOptions[] = [];
  if (lastRefusal && (waitingCount > 0 || nowMs < lastRefusal.untilMs)) {
    const { refusal: { limit, name, cost }, atMs } = lastRefusal;
    const key = limit.key && nowMs - atMs < REFUSED_KEY_MS
      ? name.slice(`${counterNameOf(limit, env.queue)}/`.length)
      : undefined;
    if (!isYieldLimit(limit)) return [{ ...describeLimit(limit, env.flow), cost, key }];
    usedUp = [limit];
  } else if (isRateLimited(holds)) {
    // While a keyless limit is full, the worker receives nothing, so there is no refusal to read.
    usedUp = limits.options.filter((limit) => isUsedUp(limit, limits));
  } else if (seat && holds[0]?.reason === "priority") {
    usedUp = limits.options.filter((limit) => seat.isLeftNoStarts(limit));
  }
  const ownLimits = usedUp.filter((limit) => !isYieldLimit(limit));
  // A queue that yields to another in `priority` cannot tell which shared limit that queue waits
  // for, so it reports all those without a key.
  const onlyYields = ownLimits.length === 0 && usedUp.length > 0;
  return (onlyYields ? limits.options.filter(isSharedTotal) : ownLimits)
    .map((limit) => describeLimit(limit, env.flow));
}

function isUsedUp(limit: RateLimitOptions, limits: RateLimits): boolean {
  const { left, waitMs } = limits.allowance(limit);
  // A store that has yet to answer gives no start either, but with an unknown wait.
  const isUnknown = waitMs === Infinity && Boolean(limit.shared || limit.store);
  return !limit.key && left <= 0 && !isUnknown;
}

function shareOf({ env: { flow: { weights }, queue } }: Situation): QueueShare | undefined {
  return weights && {
    others: [...weights.keys()].filter((other) => other !== queue),
    weight: weights.get(queue)!,
    totalWeight: weights.values().reduce((sum, weight) => sum + weight),
  };
}

function describeLimit(
  { name, max, perMs, cost, key, shared, store }: RateLimitOptions,
  { strictOrder, weights }: Flow,
): ReachedLimit {
  const groupName = groupNameOf(strictOrder ?? [...weights?.keys() ?? []]);
  return {
    ...(name !== undefined && name !== groupName && { name }),
    max,
    perMs,
    hasCost: cost !== undefined,
    hasKey: key !== undefined,
    isShared: shared === true || store !== undefined,
  };
}

function queuesAhead({ env: { flow: { strictOrder }, queue }, seat }: Situation): string[] {
  if (strictOrder === undefined || seat?.stallReason !== "priority") return [];
  return strictOrder.slice(0, strictOrder.indexOf(queue));
}
