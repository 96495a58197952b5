/**
 * Creates and connects the parts of a `DeliveryManager`. A received message (a _delivery_) waits in
 * the `Backlog`, runs in `HandlerSlots`, and is settled by the `Settler`. These parts regulate that
 * flow:
 *
 * - `Gate` holds the queue back during a pause, an open circuit breaker or a rate limit.
 * - `Window` computes how many messages the worker may receive, and `Prefetch` how many of those
 *   may come before a handler slot is free.
 * - `Isolation` gives _suspects_, the messages that were in a worker when it crashed, a turn to run
 *   apart from others, so that a further crash is blamed on the right one.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";
import { ActiveDelivery } from "../delivery/active_delivery.ts";
import { Backlog } from "../flow/backlog.ts";
import type { Outcome } from "../delivery/decision.ts";
import { HeadStart } from "../flow/head_start.ts";
import { Order } from "../flow/order.ts";
import { Prefetch } from "../flow/prefetch.ts";
import { Window } from "../flow/window.ts";
import type { Seat } from "../priority/seat.ts";
import { Isolation } from "../isolation/isolation.ts";
import type { Gate } from "../flow/gate.ts";
import { Reporter } from "../settle/reporter.ts";
import { Settler, type SettlerOwner } from "../settle/settler.ts";
import { HandlerSlots } from "./handler_slots.ts";
import { type DeliveryEnvironment, ownSlots } from "../delivery/environment.ts";
import { ActiveDeliveries } from "./active_deliveries.ts";
import { RequeuePolicy } from "./requeue_policy.ts";
import { SettlementChooser } from "./settlement_chooser.ts";

/** The worker, as its delivery manager sees it. */
export interface DeliveryManagerOwner {
  /** True while a call of `receive` has yet to return. */
  readonly isReceiving: boolean;
  /** True while a shutdown awaits an open `receive` before requeuing. No handler may start then. */
  readonly isAboutToRequeue: boolean;
  /** True if each settlement must wake the worker, because it waits to close a subscription. */
  readonly watchesSettles: boolean;
  /** Undefined unless the queue is in the option `priority`. */
  readonly seat: Seat | undefined;
  /** Called when `DeliveryManager.isYielding` turns false, so that handlers may start again. */
  yieldEnded(): void;
  /**
   * Called when a dependency, such as a database, has been failing a delivery for `outageMs`. The
   * worker may stop in response.
   */
  dependencyFailed(error: Error, outageMs: number): void;
  /** Called when a worker that ends with its queue has waited too long for a shared cap. */
  starved(): void;
}

/** The methods of the manager that its parts call. They are documented on that class. */
interface ManagerCalls {
  readonly settlerOwner: SettlerOwner;
  readonly requestStart: (work: ActiveDelivery | readonly ActiveDelivery[]) => boolean;
  readonly conclude: (active: ActiveDelivery, outcome: Outcome) => void;
  readonly leaseLost: (active: ActiveDelivery) => void;
}

export interface DeliveryParts {
  readonly active: ActiveDeliveries;
  readonly order: Order;
  readonly reporter: Reporter;
  readonly chooser: SettlementChooser;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly requeuePolicy: RequeuePolicy;
  readonly prefetch: Prefetch;
  readonly backlog: Backlog;
  readonly headStart: HeadStart;
  readonly slots: HandlerSlots;
  readonly settler: Settler;
  readonly window: Window;
  /** Maps each subscription as the plugins have wrapped it to the transport's own. */
  readonly transportSubscriptions: WeakMap<Subscription, Subscription>;
}

export function createDeliveryParts(
  env: DeliveryEnvironment,
  gate: Gate,
  owner: DeliveryManagerOwner,
  { settlerOwner, requestStart, conclude, leaseLost }: ManagerCalls,
): DeliveryParts {
  const { flow, choices } = env;
  const { seat } = owner;
  const active = new ActiveDeliveries(env);
  const order = new Order(env);
  const reporter = new Reporter(env);
  const chooser = new SettlementChooser(env, reporter, order);
  const isolation = createIsolation(env, active, chooser, reporter);
  const requeuePolicy = new RequeuePolicy(env, gate, order, isolation, active);
  const prefetch = new Prefetch(flow.concurrency, choices.maxPrefetch, env.options.prefetch);
  // Only the backlog refers to parts that are created after it: `settler` and `slots`. It does not
  // call them before a delivery arrives.
  const backlog: Backlog = new Backlog(env, gate, {
    isolation,
    freeSlots: () => Math.min(ownSlots(env), seat?.freeSlots ?? Infinity),
    unclaimedSlots: () => Math.min(ownSlots(env), seat?.unclaimedSlots ?? Infinity),
    prefetchCount: () => prefetch.count,
    starved: () => owner.starved(),
    mayStart: () => gate.mayStart && !owner.isAboutToRequeue,
    requestStart,
    isQuiet: () =>
      env.tally.busySlots < flow.concurrency && settler.pendingCount === 0 && !owner.isReceiving,
    start: (work, batch) => {
      seat?.started(work instanceof ActiveDelivery ? 1 : work.length);
      slots.start(work, batch);
    },
    conclude,
  });
  const headStart = new HeadStart(env, gate, backlog, seat);
  const transportSubscriptions = new WeakMap<Subscription, Subscription>();
  const slots = new HandlerSlots(env, {
    gate,
    report: reporter,
    order,
    prefetch,
    isolation,
    backlog,
    transportSubscriptions,
    deliveries: () => active.values(),
    dependencyFailed: (error, outageMs) => owner.dependencyFailed(error, outageMs),
    conclude,
    leaseLost,
  });
  const settler = new Settler(env, reporter, settlerOwner);
  const window = new Window(env, {
    active: () => active,
    order,
    settler,
    isolation,
    backlog,
    prefetch,
    headStart,
    gate,
    seat,
  });
  return {
    active,
    order,
    reporter,
    chooser,
    isolation,
    requeuePolicy,
    prefetch,
    backlog,
    headStart,
    slots,
    settler,
    window,
    transportSubscriptions,
  };
}

function createIsolation(
  env: DeliveryEnvironment,
  active: ActiveDeliveries,
  chooser: SettlementChooser,
  reporter: Reporter,
): Isolation<ActiveDelivery> {
  const { choices } = env;
  return new Isolation({
    running: () => active.running(),
    // Some queues, such as FIFO queues, allow no copy to replace a message.
    mayCopy: (suspect) => chooser.mayCopy(suspect) && !env.staysInPlace(env.queue),
    // The choice is "requeueAll" only on brokers that do not count a requeue as a delivery.
    isRequeueHarmless: choices.isolation === "requeueAll",
    // The worker can leave suspects to other workers only if a requeue reaches them immediately.
    canHandOverSuspects: choices.excessPrefetch === "requeue" &&
      !choices.requeuesOnClose,
    // Redis's `zset` layout counts each delivery in the body's `attempts`.
    crashUsesAttempt: choices.crashCountSource === "body",
    isLongLivedProcess: !env.mode.endsWithQueue,
    // Warns that a crash in another queue of this process could dead-letter the suspect. It waits
    // a microtask, because a listener may stop the worker, which must not happen mid-decision.
    warnOfSharedProcess: (suspect) => queueMicrotask(() => reporter.warnOfSharedProcess(suspect)),
    wake: env.wake,
  }, env.isolation);
}
