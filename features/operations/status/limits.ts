/**
 * Explains which configured caps, rate limits and priorities hold back a queue's messages, as soon
 * as a worker reports them. The sentences name no key, because a status may be logged.
 *
 * @module
 */

import type { ReachedLimit } from "../../../runtime/api/waits.ts";
import type { QueueState, QueueStatus } from "../model/queue_status.ts";
import { keysOfCappedBacklog } from "../reading/capped_backlog.ts";
import { busiestKeys, type FoundWorker } from "../reading/workers.ts";
import { type Facts, formatNames, pluralize } from "./detectors.ts";

const PERIODS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
  ["second", 1_000],
] as const;

/** Detects that messages wait for a limit. It has no cure, because the limit is doing its job. */
export function detectLimit({ counts, work }: Facts, state: QueueState): QueueStatus | undefined {
  const live = work?.workers.filter(({ paused }) => !paused) ?? [];
  if (work?.pause) return undefined;
  const held = sum(live.map(({ waits }) => waits?.held ?? 0));
  const hasWaiting = counts.ready + held > 0;
  const limits = live.flatMap(({ waits }) => waits?.rateLimits ?? []);
  // A message that a key's rate limit has refused may wait as a delayed message.
  const waitsForRate = hasWaiting || (counts.delayed > 0 && limits.some(isRefusal));
  const sentences = [
    hasWaiting && describeKeyCaps(live),
    hasWaiting && describeFullCap(live),
    waitsForRate && describeRateLimits(limits),
    waitsForRate && describeShare(live),
    hasWaiting && describePriority(live),
  ].filter(Boolean);
  if (sentences.length === 0) return undefined;
  const running = sum(live.map(({ runningCount }) => runningCount));
  const heldVerb = held === 1 ? "has" : "have";
  const heldClause = held > 0
    ? `, and ${pluralize(held, "message")} in flight that ${heldVerb} not started`
    : "";
  sentences.push(
    `${pluralize(live.length, "worker")}, ${pluralize(running, "running handler")}${heldClause}.`,
  );
  return { state, label: "limited", reason: sentences.join(" "), planned: true };
}

/** Detects that one key's messages fill a worker, which then cannot reach those of other keys. */
export function detectKeyBacklog(
  { counts, work }: Facts,
  state: QueueState,
): QueueStatus | undefined {
  const blocked = work?.workers.filter(({ waits, paused }) => waits?.keyBacklog && !paused) ?? [];
  const isKnownToHaveNoneReady = counts.ready === 0 && !counts.unknown?.includes("ready");
  if (blocked.length === 0 || isKnownToHaveNoneReady) return undefined;
  const { reason, cure } = blocked[0]!.waits!.keyBacklog!;
  return {
    state,
    condition: "keyBacklog",
    label: "key backlog",
    reason: `${reason} Reported by ${formatNames(blocked)}.`,
    cure,
  };
}

function describeKeyCaps(live: readonly FoundWorker[]): string | undefined {
  const hasFreeSlot = live.some(({ runningCount, concurrency }) => runningCount < concurrency);
  const capped = busiestKeys(live).filter(({ isAtCap }) => isAtCap).filter(({ waiting, cap }) => {
    if (waiting > 0) return true;
    // A key's backlog may be outside the workers, so a cap may delay messages that no report
    // counts. There are two cases in which being at the cap is no sign of that:
    // - A cap of 1 is reached by any key with a single message.
    // - Without a free slot, the messages outside the workers would wait under any cap.
    return cap > 1 && hasFreeSlot;
  });
  const backlogKeys = keysOfCappedBacklog(live);
  const [first, ...others] = backlogKeys.length > 0 ? backlogKeys : capped;
  if (first === undefined) return undefined;
  const subject = others.length === 0 ? "One key is at its cap" : "Several keys are at their cap";
  const option = first.isShared ? "concurrency.shared.perKey" : "concurrency.perKey";
  return `${subject} of ${pluralize(first.cap, "handler")} ${scopeOf(first)} ('${option}').`;
}

function describeFullCap(live: readonly FoundWorker[]): string | undefined {
  const cap = live.find(({ waits }) => waits?.fullCap)?.waits?.fullCap;
  if (cap === undefined) return undefined;
  return `The cap of ${pluralize(cap, "handler")} across all workers is full ` +
    "('concurrency.shared.max').";
}

/** Returns true if the limit refuses single messages, because of their key or their cost. */
function isRefusal({ hasKey, cost }: ReachedLimit): boolean {
  return hasKey || cost !== undefined;
}

function describeRateLimits(limits: readonly ReachedLimit[]): string | undefined {
  if (limits.length === 0) return undefined;
  const rates = [...new Set(limits.map(formatRate))].slice(0, 3).join(" or ");
  const cost = limits.find(({ cost }) => cost !== undefined)?.cost;
  return `Messages wait for the rate limit ${rates} ('rateLimit').` +
    (cost === undefined ? "" : ` A waiting message costs ${pluralize(cost, "unit")}.`);
}

function formatRate(limit: ReachedLimit): string {
  const { name, max, perMs, hasCost, hasKey } = limit;
  const [unit, unitMs] = PERIODS.find(([, ms]) => perMs % ms === 0) ?? ["millisecond", 1];
  const period = perMs === unitMs ? unit : pluralize(perMs / unitMs, unit);
  const amount = pluralize(max, hasCost ? "cost unit" : "message");
  const rate = `of ${amount} per ${period}${hasKey ? " for each key" : ""} ${scopeOf(limit)}`;
  return name === undefined ? rate : `'${name}' ${rate}`;
}

function describeShare(live: readonly FoundWorker[]): string | undefined {
  const share = live.find(({ waits }) => waits?.share)?.waits?.share;
  if (share === undefined) return undefined;
  return `This queue shares the limit with ${formatQueues(share.others)}, and gets ` +
    `${share.weight} of ${share.totalWeight} starts while all have a backlog.`;
}

function describePriority(live: readonly FoundWorker[]): string | undefined {
  const heldBack = live.filter(({ waits }) => waits?.behind);
  if (heldBack.length === 0) return undefined;
  const ahead = new Set(heldBack.flatMap(({ waits }) => waits!.behind!));
  return `In ${heldBack.length} of ${pluralize(live.length, "worker")}, this queue shares its ` +
    `handler slots with ${formatQueues([...ahead])}, whose messages take them first ('priority').`;
}

function formatQueues(queues: readonly string[]): string {
  return formatNames(queues.map((queue) => ({ name: `'${queue}'` })));
}

function scopeOf({ isShared }: { readonly isShared: boolean }): string {
  return isShared ? "across all workers" : "in each worker";
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
