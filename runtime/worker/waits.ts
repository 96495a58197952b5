/**
 * Finds the configured limits that hold back a worker's messages, for its status report. It reads
 * only the worker's memory.
 *
 * @module
 */

import type { RateLimitOptions } from "../api/flow_options.ts";
import type { KeyLoad, ReachedLimit, Waits } from "../api/waits.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { counterNameOf } from "../flow/counters.ts";
import type { WorkerParts } from "./worker_parts.ts";

const MAX_LISTED_KEYS = 5;

/** A key may be personal data, so a report stops naming it this long after its last refusal. */
const REFUSED_KEY_MS = 60_000;

/** Returns what holds the worker back, or undefined if there is nothing to report. */
export function describeWaits(
  parts: WorkerParts,
  keyBacklog: Waits["keyBacklog"],
): Waits | undefined {
  const { env, manager: { backlog } } = parts;
  const keys = keyLoads(parts)
    .sort((a, b) => b.waiting - a.waiting || b.running - a.running)
    .slice(0, MAX_LISTED_KEYS);
  const rateLimits = reachedLimits(parts);
  const behind = queuesAhead(parts);
  const fullCap = backlog.permits?.isTotalFull && backlog.permits.counts.waiting > 0 &&
    env.flow.shared?.max;
  const waits = {
    ...(keys.length > 0 && { keys }),
    ...(keyBacklog && { keyBacklog }),
    ...(fullCap && { fullCap }),
    ...(rateLimits.length > 0 && { rateLimits }),
    ...(behind.length > 0 && { behind }),
  };
  return Object.keys(waits).length > 0 ? { held: backlog.size, ...waits } : undefined;
}

/** Counts the messages that wait for a permit behind others of their key, and so ask for none yet. */
export function countQueuedForPermits({ env, manager }: WorkerParts): number {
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

function keyLoads({ env: { flow }, manager }: WorkerParts): KeyLoad[] {
  const sharedCap = flow.shared?.perKey;
  const localCap = flow.byKey?.perKey ?? sharedCap;
  if (localCap === undefined) return [];
  return [...groupByKey(manager.deliveries())].map(([key, deliveries]) => {
    const running = deliveries.filter(({ isAtWork }) => isAtWork).length;
    const waiting = deliveries.filter(({ isInBacklog }) => isInBacklog).length;
    const isShared = sharedCap !== undefined && !(localCap < sharedCap && running >= localCap);
    const cap = isShared ? sharedCap : localCap;
    return { key, running, waiting, cap, isShared, isAtCap: isAtCap(deliveries, cap) };
  }).filter(mayExplainWait);
}

/**
 * A key may be personal data, so it is reported only if it may explain a wait. Under a shared cap or
 * `fair`, the messages that wait for a running handler may be outside this worker.
 */
function mayExplainWait({ running, waiting, cap, isShared }: KeyLoad): boolean {
  return waiting > 0 || (isShared ? running > 0 : cap > 1 && running >= cap);
}

function reachedLimits({ env, manager }: WorkerParts): ReachedLimit[] {
  const { rateLimits } = env.flow;
  if (rateLimits.length === 0) return [];
  const { lastRefusal, size: waitingCount } = manager.backlog.limitWaits;
  const nowMs = env.clock.elapsed();
  if (lastRefusal && (waitingCount > 0 || nowMs < lastRefusal.untilMs)) {
    const { refusal: { limit, name, cost }, atMs } = lastRefusal;
    const key = limit.key && nowMs - atMs < REFUSED_KEY_MS
      ? name.slice(`${counterNameOf(limit, env.queue)}/`.length)
      : undefined;
    return [{ ...describeLimit(limit), cost, key }];
  }
  // A worker receives nothing while a limit without a key is used up, so nothing is refused.
  if (manager.load().obstacle !== "rateLimit") return [];
  return rateLimits.filter(({ key }) => !key).map(describeLimit);
}

function describeLimit({ max, perMs, cost, key, shared, store }: RateLimitOptions): ReachedLimit {
  const isShared = shared === true || store !== undefined;
  return { max, perMs, hasCost: cost !== undefined, hasKey: key !== undefined, isShared };
}

function queuesAhead({ env: { flow: { strictOrder }, queue }, seat }: WorkerParts): string[] {
  if (strictOrder === undefined || seat?.obstacle(-Infinity).reason !== "priority") return [];
  return strictOrder.slice(0, strictOrder.indexOf(queue));
}
