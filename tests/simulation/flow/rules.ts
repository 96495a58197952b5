/**
 * The rules of keys, ordering units, batches and handler slots.
 *
 * @module
 */

import type { QueueHealth } from "../../../runtime/api/health.ts";
import { choicesOf } from "../../../runtime/delivery/choices.ts";
import type { Delivered } from "../delivered.ts";
import type { Process } from "../process.ts";
import { lookAheadOf } from "../rules.ts";
import type { SimSubscription } from "../subscription.ts";
import { keyOf } from "./plan.ts";

/** The default of `concurrency.lookAhead`. */
const LOOK_AHEAD = 100;

/** The maximum total lateness of the timers before a start, in milliseconds. */
const TIMER_MS = 100;

/** The longest time that a receive takes before the worker gives it up, with a margin, in milliseconds. */
const RECEIVE_TIMEOUT_MS = 40_000;

/** The longest receive without a fault and the time to the worker's next review, with a margin, in milliseconds. */
const ORDINARY_RECEIVE_MS = 7_000;

/** The deliveries that the worker of a subscription has, in the order of their arrival. */
function activeOf(subscription: SimSubscription): Delivered[] {
  const { nowMs } = subscription.host.simulated.time;
  return subscription.ofItsWorker
    .flatMap(({ delivered }) => delivered.filter((one) => one.isActive(nowMs)))
    .sort((a, b) => a.arrival - b.arrival);
}

/** The handler calls that are under way among some deliveries. */
function callsOf(deliveries: readonly Delivered[], nowMs: number): Set<object> {
  return new Set(deliveries.flatMap((one) => one.atWork(nowMs) && one.handler!.inCall || []));
}

function hasKeyOf(
  other: Delivered,
  one: Delivered,
  { simulated: { plan } }: Process,
): boolean {
  const [a, b] = [one, other].map(({ item }) => keyOf(plan.flow!, item.message.serial));
  const hasKey = other.dispatchable && !other.neverSettled;
  return plan.flow!.byKey !== undefined && hasKey && a !== undefined && a === b;
}

function hasUnitOf({ delivery }: Delivered, { delivery: { orderingUnit } }: Delivered): boolean {
  return orderingUnit !== undefined && delivery.orderingUnit === orderingUnit;
}

/** Checks a call of a handler, whose members are marked with it already. */
export function checkCall(
  process: Process,
  subscription: SimSubscription,
  members: readonly Delivered[],
  isBatch: boolean,
): void {
  const { concurrency, transport: { rules }, simulated: { plan, time: { nowMs }, log } } = process;
  const { perKey = Infinity } = plan.flow!.byKey ?? {};
  const active = activeOf(subscription);
  const calls = callsOf(active, nowMs).size;
  if (calls > concurrency) rules.broken("handlers ≤ concurrency", `${calls} of ${concurrency}`);
  if (members.length > concurrency) log.seen.add("flow batch above the concurrency");
  for (const [at, one] of members.entries()) {
    const ofKey = callsOf(active.filter((other) => hasKeyOf(other, one, process)), nowMs).size;
    if (ofKey > perKey) rules.broken("handlers of a key ≤ perKey", `${one}: ${ofKey}`);
    for (const other of active) {
      if (other.arrival >= one.arrival || members.slice(0, at).includes(other)) continue;
      if (!hasUnitOf(other, one) && !(perKey === 1 && hasKeyOf(other, one, process))) continue;
      // The members of a batch do not wait for the settle of one that has ended.
      if (isBatch && !other.waits && !other.atWork(nowMs)) continue;
      // One that runs singly after its batch has thrown has had its turn, behind the other.
      if (members.length === 1 && other.handler?.inCall === one.handler!.inCall) continue;
      rules.broken("a unit or key keeps its order", `${one} before ${other}`);
    }
  }
}

/** Checks that a worker asks for no more than it has room for, and keeps or leaves its subscription. */
export function checkReceive(process: Process, subscription: SimSubscription, asked: number): void {
  const { concurrency, transport: { rules }, simulated: { plan, time } } = process;
  const { byKey, limits, batches, lookAhead, breaker } = plan.flow!;
  if (process.flow!.pausesOf(subscription.queue).byHand) {
    rules.broken("no receive while paused", subscription.queue);
  }
  const size = Math.max(1, ...Object.values(batches).map(({ maxSize }) => maxSize));
  const own = byKey?.lookAhead ?? (byKey || limits.some((one) => one.byKey) ? LOOK_AHEAD : 0);
  // Each kind gathers its own batch, and a failed probe makes room for another unit.
  const gathering = Object.values(batches).reduce((sum, { maxSize }) => sum + maxSize, 0);
  const blocked = Math.max(own, lookAhead, breaker ? LOOK_AHEAD : 0);
  const room = concurrency * size + gathering + blocked + lookAheadOf(process);
  // One that has not started may be in a local delay already, on its way back from a limit.
  const mayBeDeferred = limits.length > 0 || plan.policy.maxHoldMs !== undefined;
  const held =
    subscription.delivered.filter((one) =>
      mayBeDeferred ? one.atWork(time.nowMs) : one.inSlot(time.nowMs)
    ).length;
  if (asked + held > room) {
    rules.broken("receive asks for free slots only", `${asked} and ${held} held, of ${room}`);
  }
  const used = subscription.ofItsWorker.filter(({ delivered }) => delivered.length > 0);
  if (plan.policy.staysWhenPaused && used.some((other) => other !== subscription)) {
    rules.broken("a pause keeps the subscription that has to stay", subscription.queue);
  }
}

/** Checks a worker that does not stop, when only timers are pending. */
export function checkRest(
  process: Process,
  subscription: SimSubscription,
  { state, delayedLocally }: QueueHealth,
): void {
  const { concurrency, transport: { rules }, simulated: { plan, time, faults } } = process;
  const { cumulative, limits, batches } = plan.flow!;
  const active = activeOf(subscription);
  const waiting = active.filter((one) => one.dispatchable && one.handler === null);
  if (process.flow!.pausesOf(subscription.queue).byHand) {
    if (state !== "paused") rules.broken("health tells a pause", state);
    // On Pulsar nothing can leave while an ordered handler runs, so the worker keeps its consumer until that ends.
    const isPinned = choicesOf(plan.policy).resubscribe === "afterClose" && concurrency > 1 &&
      active.some((one) =>
        one.delivery.orderingUnit !== undefined && one.mayBeAtWork(time.nowMs - TIMER_MS)
      );
    if (!plan.policy.staysWhenPaused && !isPinned && !subscription.options.receiving.aborted) {
      rules.broken("a pause ends the subscription", subscription.queue);
    }
    // What a limit has deferred may still be in its local delay.
    const isReceiving = subscription.ofItsWorker.some(({ receives }) => receives.size > 0);
    // They go back together with what an open receive brings.
    if (!cumulative && !isPinned && !isReceiving && waiting.length > delayedLocally) {
      rules.broken("a pause returns what waits", `${waiting}`);
    }
  }
  const recent = subscription.ofItsWorker.flatMap(({ delivered }) => delivered);
  if (faults.knows("handler blocks")) return;
  // A receive that hangs delays the return until the worker has given it up.
  const mayHang = faults.knows("receive hangs") || faults.knows("receive late");
  const longestMs = (plan.policy.maxHoldMs ?? Infinity) +
    (mayHang ? RECEIVE_TIMEOUT_MS : ORDINARY_RECEIVE_MS);
  const overdue = waiting.filter(({ deliveredAtMs }) => time.nowMs > deliveredAtMs + longestMs);
  if (!cumulative && overdue.length > delayedLocally) {
    rules.broken("nothing waits for the broker's timeout", `${overdue}`);
  }
  // Limits, suspects and a return that waits for a receive are further reasons to wait.
  if (state !== "working" || limits.length > 0 || recent.some((one) => one.isSuspect)) return;
  // The last try of another queue's suspect has the client to itself.
  if (process.transport.subscriptions.flatMap(activeOf).some((one) => one.isSuspect)) return;
  if (
    subscription.ofItsWorker.some((one) => one.options.receiving.aborted && one.receives.size > 0)
  ) return;
  const running = recent.filter((one) => one.mayBeAtWork(time.nowMs - TIMER_MS));
  if (new Set(running.map((one) => one.handler!.inCall ?? one)).size >= concurrency) return;
  const waitMs = Math.max(0, ...Object.values(batches).map(({ maxWaitMs }) => maxWaitMs));
  for (const one of waiting) {
    const isAlone = !recent.some((other) =>
      other.arrival < one.arrival && (hasUnitOf(other, one) || hasKeyOf(other, one, process))
    );
    if (isAlone && time.nowMs > one.deliveredAtMs + waitMs + TIMER_MS) {
      rules.broken("a free slot takes what waits", String(one));
    }
  }
}
