/**
 * Finds the messages that have waited in a worker for too long, and should go back to the broker:
 * because it would soon time them out, or because another worker could run them sooner.
 *
 * @module
 */

import { ownSlots } from "../delivery/environment.ts";
import { findHolds } from "./holds.ts";
import type { Situation } from "./situation.ts";
import type { Step } from "./worker_state.ts";

/** A prefetched message that has waited this long for a handler slot counts as excess prefetch. */
export const MAX_PREFETCH_WAIT_MS = 250;

/** Returns the requeue to begin if messages have waited too long, or else lowers an unused limit. */
export function shedExcessMessages(situation: Situation): Step | undefined {
  const { env, receivers, manager } = situation;
  const receiver = receivers.current;
  const nowMs = env.clock.elapsed();
  if (receivers.isReceiving) receivers.lastSeenReceivingAtMs = nowMs;
  // A broker such as RabbitMQ sends messages unasked, and the transport buffers them where the
  // worker cannot see them. They may have been there ever since a receive was last open.
  // `isResizable` is true only for such a broker, because no other has a prefetch limit to resize.
  const bufferedSinceMs = receiver?.isResizable ? receivers.lastSeenReceivingAtMs : Infinity;
  const oldest = manager.deliveries().find(({ isInBacklog }) => isInBacklog);
  const waitingSinceMs = Math.min(oldest?.arrivedAtMs ?? Infinity, bufferedSinceMs);
  const isNearBrokerTimeout = nowMs - waitingSinceMs >= env.choices.maxWaitMs;
  const excessCount = checkExcessPrefetch(situation, nowMs);
  if (isNearBrokerTimeout) return "beginFullRequeue";
  if (excessCount > 0 || mustYieldMessages(situation)) {
    // Prefetch would take the same messages straight back. So it stays off until one handler has
    // finished for each message that is requeued.
    manager.prefetch.suspendForRuns(excessCount);
    return "beginSurplusRequeue";
  }
  if (receiver?.isResizable) receiver.shrink(receivers.windowSize(), nowMs);
  return undefined;
}

/** True if other queues have long held this one back, so that other workers should have it. */
function mustYieldMessages({ env, receivers, manager, seat }: Situation): boolean {
  const holdsAny = receivers.current !== undefined || manager.backlog.size > 0;
  return seat?.mustLetGo === true && holdsAny &&
    env.choices.excessPrefetch === "requeue" &&
    !manager.requeuePolicy.pinsSubscription();
}

/**
 * Prefetch is sized by the recent speed of the handlers. When they slow down, messages sit here
 * that another worker could run.
 *
 * @returns The number of waiting deliveries if they should be requeued for that reason, else 0.
 */
function checkExcessPrefetch(situation: Situation, nowMs: number): number {
  const { env, manager } = situation;
  const { prefetch, backlog, waitingCount: waiting, window } = manager;
  // Deliveries that wait for their cost are `ready` together at each try, but do not lack a slot.
  const awaitingSlot = backlog.awaitingSlot.filter((active) =>
    active.placement.limitCosts === undefined || !backlog.limitWaits.wasRefused(active)
  );
  const isShortOfSlots = awaitingSlot.length > window.maxAwaitingSlot &&
    !findHolds(situation).some(({ idlesSlots }) => idlesSlots);
  const hasWaitedTooLong = isShortOfSlots &&
    nowMs - awaitingSlot[0]!.arrivedAtMs >= MAX_PREFETCH_WAIT_MS;
  const hasExcess = hasWaitedTooLong || isHoardingCosts(situation);
  // The frequent checks can end once excess is found, or when nothing waits for a slot.
  if (hasExcess || awaitingSlot.length === 0) prefetch.resetWasUsed();

  const isFixedByUser = env.options.prefetch !== undefined;
  const mayRequeue = env.choices.excessPrefetch === "requeue" && !isFixedByUser;
  // A requeue is useless while a handler keeps a Pulsar consumer open.
  return hasExcess && mayRequeue && !manager.requeuePolicy.pinsSubscription() ? waiting : 0;
}

/**
 * In a strict `priority`, a key's refused messages stay in the worker, to keep the key from the lower
 * queues. Returns true if the limit now admits more of them than this worker's slots can run soon.
 */
function isHoardingCosts({ env, gate, manager }: Situation): boolean {
  const { flow } = env;
  const isAtRisk = flow.strictOrder !== undefined && flow.byKey?.perKey === undefined &&
    flow.rateLimits.some(({ cost, key, shared, store }) => cost && key && (shared || store));
  if (!isAtRisk || ownSlots(env) > 0) return false;
  // In another worker, a large cost would have to wait for its turn from the beginning.
  if (gate.limits!.hasLargeWaiting) return false;
  const rounds = Math.floor(manager.backlog.awaitingSlot.length / flow.concurrency);
  return rounds > 1 && rounds * (manager.prefetch.meanRunMs ?? 0) >= MAX_PREFETCH_WAIT_MS;
}
