/**
 * Lists a worker's _active_ deliveries: the messages that it has received, and that are neither
 * settled with the broker nor lost. Its figures, for health and stalls, each visit all of them.
 *
 * @module
 */

import type { Delivery, Subscription } from "../../transports/kit/transport.ts";
import type { QueueHealth } from "../api/health.ts";
import { ActiveDelivery } from "../delivery/active_delivery.ts";
import { renewIfDue } from "../../internal/util/renew_map.ts";
import type { Order } from "../flow/order.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

export class ActiveDeliveries {
  /** Keyed by the transport's object for each, in the order of arrival. */
  #byDelivery: Map<Delivery, ActiveDelivery> = new Map();
  #arrivalCount = 0;
  readonly #env: DeliveryEnvironment;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  get size(): number {
    return this.#byDelivery.size;
  }

  /** Wraps a delivery and gives it the next arrival number. It is not listed until `add`. */
  create(delivery: Delivery, subscription: Subscription, nowMs: number): ActiveDelivery {
    this.#arrivalCount++;
    return new ActiveDelivery(delivery, subscription, this.#arrivalCount, nowMs, this.#env);
  }

  add(active: ActiveDelivery): void {
    this.#byDelivery = renewIfDue(this.#byDelivery, active.arrival);
    this.#byDelivery.set(active.delivery, active);
  }

  delete(active: ActiveDelivery): void {
    this.#byDelivery.delete(active.delivery);
  }

  get(delivery: Delivery): ActiveDelivery | undefined {
    return this.#byDelivery.get(delivery);
  }

  /** Iterates in the order of arrival. */
  values(): MapIterator<ActiveDelivery> {
    return this.#byDelivery.values();
  }

  running(): ActiveDelivery[] {
    return [...this.values()].filter(({ isAtWork }) => isAtWork);
  }

  receivedBy(subscription: Subscription | undefined): Delivery[] {
    return [...this.values()].flatMap((active) =>
      active.subscription === subscription ? [active.delivery] : []
    );
  }

  /** Counts the deliveries that run or wait. */
  load(): Pick<QueueHealth, "inFlight" | "delayedLocally"> {
    const counts = { inFlight: 0, delayedLocally: 0 };
    for (const { wait, isAtWork } of this.values()) {
      if (wait || isAtWork) counts[wait?.countsAs ?? "inFlight"]++;
    }
    return counts;
  }

  /** Returns when a running handler last reported new progress, or -Infinity. */
  progressAtMs(): number {
    return this.values().filter(({ isAtWork }) => isAtWork)
      .reduce((atMs, { run }) => Math.max(atMs, run!.progressAtMs), -Infinity);
  }

  /** Returns when a running handler last started or reported new progress, or -Infinity. */
  lastActivityAtMs(): number {
    return this.values().filter(({ isAtWork }) => isAtWork)
      .reduce((atMs, active) => Math.max(atMs, active.lastActivityAtMs), -Infinity);
  }

  /** Returns since when a delivery has been blocking its partition, group or key, or Infinity. */
  blockedSinceMs(order: Order): number {
    return this.values()
      .filter((active) => active.run && !active.isInBacklog && !active.letsOthersPass)
      .filter((active) => order.isOrdered(active))
      .reduce((atMs, active) => Math.min(atMs, active.lastActivityAtMs), Infinity);
  }
}
