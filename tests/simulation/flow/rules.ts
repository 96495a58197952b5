/**
 * The flow-control simulation's checks on handler slots, keys, ordering units, batches and pauses.
 * They run at each handler call, at each receive, and while a worker has only timers pending.
 * An _ordering unit_ is a group of messages, such as a partition, that the broker keeps in order.
 *
 * Nothing may start during a pause or beyond a limit. Breaker probes run one at a time and use no
 * attempt. Keys and ordering units stay in order.
 *
 * @module
 */

import type { QueueHealth } from "../../../runtime/api/health.ts";
import { choicesOf } from "../../../runtime/delivery/choices.ts";
import type { Delivered } from "../delivered.ts";
import type { Process } from "../process.ts";
import { maxPrefetchOf } from "../rules.ts";
import type { SimSubscription } from "../subscription.ts";
import { keyOf } from "./plan.ts";

/** The default of `concurrency.lookAhead`. */
const DEFAULT_LOOK_AHEAD = 100;

/** The maximum total lateness of the timers that precede a start. */
const TIMER_SLACK_MS = 100;

/** The time after which the worker abandons a receive, plus a margin. */
const RECEIVE_TIMEOUT_MS = 40_000;

/** The longest receive without a fault, plus the time to the worker's next check and a margin. */
const ORDINARY_RECEIVE_MS = 7_000;

/** Returns the unsettled deliveries that the subscription's worker owns, in order of arrival. */
function activeDeliveries(subscription: SimSubscription): Delivered[] {
  const { nowMs } = subscription.host.simulated.time;
  return subscription.workerSubscriptions
    .flatMap(({ delivered }) => delivered.filter((entry) => entry.isActive(nowMs)))
    .sort((a, b) => a.arrival - b.arrival);
}

/** Returns the handler calls in progress. The members of a batch share one call. */
function runningCalls(deliveries: readonly Delivered[], nowMs: number): Set<object> {
  return new Set(deliveries.flatMap((entry) => entry.atWork(nowMs) && entry.handler!.inCall || []));
}

/** Returns true if `other` counts towards the `perKey` limit of `subject`. */
function sharesKey(
  other: Delivered,
  subject: Delivered,
  { simulated: { plan } }: Process,
): boolean {
  const [keyA, keyB] = [subject, other].map(({ item }) => keyOf(plan.flow!, item.message.serial));
  const canRun = other.dispatchable && !other.neverSettled;
  return plan.flow!.byKey !== undefined && canRun && keyA !== undefined && keyA === keyB;
}

function sharesUnit({ delivery }: Delivered, { delivery: { orderingUnit } }: Delivered): boolean {
  return orderingUnit !== undefined && delivery.orderingUnit === orderingUnit;
}

/**
 * Returns true if a delivery spends the default backoff in the worker. It then blocks neither its
 * key nor its ordering unit, because on the simulated broker later messages overtake a retry anyway.
 */
function letsOthersPass({ isInLocalDelay, defaultBackoff }: Delivered): boolean {
  return isInLocalDelay && defaultBackoff !== undefined;
}

/** Checks a handler call for concurrency and order. `inCall` must already identify the call. */
export function checkCall(
  process: Process,
  subscription: SimSubscription,
  members: readonly Delivered[],
  isBatch: boolean,
): void {
  const { concurrency, transport: { rules }, simulated: { plan, time: { nowMs }, log } } = process;
  const { perKey = Infinity } = plan.flow!.byKey ?? {};
  const active = activeDeliveries(subscription);
  const calls = runningCalls(active, nowMs).size;
  if (calls > concurrency) {
    rules.reportViolation("handlers ≤ concurrency", `${calls} of ${concurrency}`);
  }
  if (members.length > concurrency) log.seen.add("flow batch above the concurrency");
  for (const [index, member] of members.entries()) {
    const keyCalls = runningCalls(
      active.filter((other) => sharesKey(other, member, process)),
      nowMs,
    ).size;
    if (keyCalls > perKey) {
      rules.reportViolation("handlers of a key ≤ perKey", `${member}: ${keyCalls}`);
    }
    for (const other of active) {
      if (other.arrival >= member.arrival || members.slice(0, index).includes(other)) continue;
      if (
        !sharesUnit(other, member) && !(perKey === 1 && sharesKey(other, member, process))
      ) continue;
      if (letsOthersPass(other)) continue;
      // A batch need not wait for an earlier message to be settled once its handler has finished.
      if (isBatch && !other.waits && !other.atWork(nowMs)) continue;
      // A message that reruns singly after its batch threw already had its turn, after `other`.
      if (members.length === 1 && other.handler?.inCall === member.handler!.inCall) continue;
      rules.reportViolation("a unit or key keeps its order", `${member} before ${other}`);
    }
  }
}

/** Checks that a worker requests only what it has room for, and follows the rules of a pause. */
export function checkReceive(
  process: Process,
  subscription: SimSubscription,
  requested: number,
): void {
  const { concurrency, transport: { rules }, simulated: { plan, time } } = process;
  const { byKey, limits, batches, lookAhead, breaker } = plan.flow!;
  if (process.flow!.pausesOf(subscription.queue).isPausedManually) {
    rules.reportViolation("no receive while paused", subscription.queue);
  }
  const maxBatchSize = Math.max(1, ...Object.values(batches).map(({ maxSize }) => maxSize));
  const keyLookAhead = byKey?.lookAhead ??
    (byKey || limits.some((limit) => limit.byKey) ? DEFAULT_LOOK_AHEAD : 0);
  // Each URN fills its own batch. After a circuit's trial message fails, the worker may receive
  // further messages to try another ordering unit.
  const batchRoom = Object.values(batches).reduce((sum, { maxSize }) => sum + maxSize, 0);
  const blockedRoom = Math.max(keyLookAhead, lookAhead, breaker ? DEFAULT_LOOK_AHEAD : 0);
  const room = concurrency * maxBatchSize + batchRoom + blockedRoom + maxPrefetchOf(process);
  // A delivery that has not started may already be deferred by a limit, and waiting in a local
  // delay. If that is possible, count only running deliveries.
  const mayBeDeferred = limits.length > 0 || plan.policy.maxHoldMs !== undefined;
  const held =
    subscription.delivered.filter((entry) =>
      mayBeDeferred ? entry.atWork(time.nowMs) : entry.inSlot(time.nowMs)
    ).length;
  if (requested + held > room) {
    rules.reportViolation(
      "receive asks for free slots only",
      `${requested} and ${held} held, of ${room}`,
    );
  }
  const subsInUse = subscription.workerSubscriptions.filter(({ delivered }) =>
    delivered.length > 0
  );
  if (plan.policy.staysWhenPaused && subsInUse.some((other) => other !== subscription)) {
    rules.reportViolation("a pause keeps the subscription that has to stay", subscription.queue);
  }
}

/** Checks a worker that has only timers pending. The worker must not be stopping. */
export function checkIdleWorker(
  process: Process,
  subscription: SimSubscription,
  { state, delayedLocally }: QueueHealth,
): void {
  const { concurrency, transport: { rules }, simulated: { plan, time, faults } } = process;
  const { cumulative, limits, batches } = plan.flow!;
  const active = activeDeliveries(subscription);
  const waiting = active.filter((entry) => entry.dispatchable && entry.handler === null);
  if (process.flow!.pausesOf(subscription.queue).isPausedManually) {
    if (state !== "paused") rules.reportViolation("health tells a pause", state);
    // On Pulsar no message can be requeued while an ordered handler runs, so the worker keeps its
    // consumer until that handler finishes.
    const mustStayOpen = choicesOf(plan.policy).requeuesOnClose && concurrency > 1 &&
      active.some((entry) =>
        entry.delivery.orderingUnit !== undefined && entry.mayBeAtWork(time.nowMs - TIMER_SLACK_MS)
      );
    if (!plan.policy.staysWhenPaused && !mustStayOpen && !subscription.options.receiving.aborted) {
      rules.reportViolation("a pause ends the subscription", subscription.queue);
    }
    const isReceiving = subscription.workerSubscriptions.some(({ receives }) => receives.size > 0);
    // Waiting messages are requeued together with the result of a pending receive. Messages that a
    // limit has deferred may still be in their local delay.
    if (!cumulative && !mustStayOpen && !isReceiving && waiting.length > delayedLocally) {
      rules.reportViolation("a pause returns what waits", `${waiting}`);
    }
  }
  const allDeliveries = subscription.workerSubscriptions.flatMap(({ delivered }) => delivered);
  // Next, check that no message waits in the worker for much longer than `maxHoldMs`.
  if (faults.isEnabled("handler blocks")) return;
  // A receive that hangs delays the requeue until the worker abandons that receive.
  const mayHang = faults.isEnabled("receive hangs") || faults.isEnabled("receive late");
  const maxWaitingMs = (plan.policy.maxHoldMs ?? Infinity) +
    (mayHang ? RECEIVE_TIMEOUT_MS : ORDINARY_RECEIVE_MS);
  const overdue = waiting.filter(({ deliveredAtMs }) => time.nowMs > deliveredAtMs + maxWaitingMs);
  if (!cumulative && overdue.length > delayedLocally) {
    rules.reportViolation("nothing waits for the broker's timeout", `${overdue}`);
  }
  // Finally, check that free slots are used, unless messages have another reason to wait: a
  // limit, a _suspect_ (a message that may have crashed a worker), or a requeue awaiting a receive.
  if (state !== "working" || limits.length > 0 || allDeliveries.some((entry) => entry.isSuspect)) {
    return;
  }
  // The last attempt of a suspect runs alone in the client, even if it is from another queue. Its
  // turn lasts until the broker has answered its settle.
  const hasTurn = (entry: Delivered): boolean =>
    entry.isSuspect && (entry.isActive(time.nowMs) ||
      (entry.handler !== null && entry.settles.at(-1)?.answer === "none"));
  if (process.transport.subscriptions.some(({ delivered }) => delivered.some(hasTurn))) return;
  if (
    subscription.workerSubscriptions.some((sub) =>
      sub.options.receiving.aborted && sub.receives.size > 0
    )
  ) return;
  const running = allDeliveries.filter((entry) => entry.mayBeAtWork(time.nowMs - TIMER_SLACK_MS));
  if (new Set(running.map((entry) => entry.handler!.inCall ?? entry)).size >= concurrency) return;
  const batchWaitMs = Math.max(0, ...Object.values(batches).map(({ maxWaitMs }) => maxWaitMs));
  for (const entry of waiting) {
    const isUnblocked = !allDeliveries.some((other) =>
      other.arrival < entry.arrival && !letsOthersPass(other) &&
      (sharesUnit(other, entry) || sharesKey(other, entry, process))
    );
    if (isUnblocked && time.nowMs > entry.deliveredAtMs + batchWaitMs + TIMER_SLACK_MS) {
      rules.reportViolation("a free slot takes what waits", String(entry));
    }
  }
}
