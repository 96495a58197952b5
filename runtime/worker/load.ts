/**
 * Measures a worker's _load_: how many deliveries it holds, since when they have waited, and what
 * keeps the next one from starting.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import type { StallReason } from "../api/events.ts";
import type { QueueHealth } from "../api/health.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Order } from "../flow/order.ts";
import type { Window } from "../flow/window.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Settler } from "../settle/settler.ts";
import type { HandlerSlots } from "./handler_slots.ts";

/**
 * A snapshot of a worker's deliveries, for `health()` and for detecting stalls. Times are by the
 * monotonic `Clock.elapsed`. A `...SinceMs` field is Infinity if its condition does not hold.
 */
export interface Load {
  readonly counts: Pick<
    QueueHealth,
    "inFlight" | "delayedLocally" | "settling" | "lateResults"
  >;
  /** The number of deliveries started so far. While it rises, the queue is not stalled. */
  readonly starts: number;
  /** The last time that a running handler reported new progress; -Infinity for none. */
  readonly progressAtMs: number;
  /** When the oldest delivery in the backlog arrived. */
  readonly waitingSinceMs: number;
  /** Since when a message has been blocking its partition, group or key. */
  readonly blockedSinceMs: number;
  /** Since when suspects have been waiting without any of them starting. */
  readonly suspectSinceMs: number;
  /** What keeps the next message from starting, judging by the deliveries alone. */
  readonly obstacle: StallReason | undefined;
}

export interface LoadParts {
  readonly active: () => ReadonlyMap<Delivery, ActiveDelivery>;
  readonly slots: HandlerSlots;
  readonly order: Order;
  readonly settler: Settler;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly backlog: Backlog;
  readonly window: Window;
  readonly gate: Gate;
}

export function measureLoad(env: DeliveryEnvironment, parts: LoadParts): Load {
  const { slots, order, settler, isolation, backlog } = parts;
  const { starts, lateResults } = slots;
  const { loops: redeliveryLoops, pendingCount: settling } = settler;
  let waitingSinceMs = Infinity;
  let blockedSinceMs = redeliveryLoops.sinceMs;
  let progressAtMs = -Infinity;
  const counts = { inFlight: 0, delayedLocally: 0 };
  const stallReasons = new Set<StallReason | undefined>();
  for (const active of parts.active().values()) {
    // `wait` is set while the delivery waits. It names the counter and stall reason that apply.
    const { wait } = active;
    if (wait || active.isAtWork) counts[wait?.countsAs ?? "inFlight"]++;
    stallReasons.add(wait?.stall);
    // A refused delivery is `ready` again while its next try waits for the store's answer.
    if (backlog.slotsAwaitingLimit > 0 && backlog.limitWaits.wasRefused(active)) {
      stallReasons.add("rateLimit");
    }
    if (active.isAtWork) progressAtMs = Math.max(progressAtMs, active.run!.progressAtMs);
    if (active.isInBacklog) waitingSinceMs = Math.min(waitingSinceMs, active.arrivedAtMs);
    else if (active.run && !active.letsOthersPass && order.isOrdered(active)) {
      blockedSinceMs = Math.min(blockedSinceMs, active.lastActivityAtMs);
    }
  }
  return {
    counts: { ...counts, settling, lateResults },
    starts,
    progressAtMs,
    waitingSinceMs,
    blockedSinceMs,
    suspectSinceMs: isolation.ready.length > 0 ? isolation.stalledSinceMs : Infinity,
    obstacle: findMainObstacle(env, parts, stallReasons),
  };
}

/** Returns the main reason why nothing starts, given the reasons of the waiting deliveries. */
function findMainObstacle(
  env: DeliveryEnvironment,
  parts: LoadParts,
  stallReasons: ReadonlySet<StallReason | undefined>,
): StallReason | undefined {
  const { slots, settler, isolation, backlog, window, gate } = parts;
  if (stallReasons.has("dependency") || slots.reruns.backOff.active) return "dependency";
  if (settler.full) return "writeFailed";
  if (env.tally.busySlots >= env.flow.concurrency) return "handlersBusy";
  // `allowance` is the number of messages that may start now.
  if (stallReasons.has("rateLimit") || gate.allowance === 0) return "rateLimit";
  // `isPostponed`: the worker has requeued a suspect, and receives nothing for now.
  const { hasOrAwaitsTurn, isPostponed, excludesOthers } = isolation;
  if ((hasOrAwaitsTurn && parts.active().size > 0) || isPostponed || excludesOthers) {
    return "suspect";
  }
  if (window.isAtRetryLimit) return "retriesWaiting";
  const permitObstacle = backlog.permits?.obstacle;
  if (permitObstacle) return permitObstacle;
  if (stallReasons.has("blocked") || window.isAtWaitingLimit) return "blocked";
  return backlog.gathering.gathered > 0 ? "batch" : undefined;
}
