/**
 * Says which deliveries of a worker keep an order, and what would break it.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The order of one worker's queue. */
export class Order {
  /** The subscription of the transport. A plugin around it need not pass these members on. */
  source: Pick<Subscription, "lookAhead" | "cumulative" | "ordered" | "fixedWindow"> = {};
  /** On a `cumulative` subscription: the latest arrival that has started. A stop runs those before it. */
  latestStarted = 0;
  readonly #env: DeliveryEnvironment;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  started({ arrival }: ActiveDelivery): void {
    if (this.source.cumulative) this.latestStarted = Math.max(this.latestStarted, arrival);
  }

  /** True for a message of a partition, a group, a session or a key with `perKey: 1`. */
  isOrdered({ delivery, placement }: ActiveDelivery): boolean {
    return delivery.orderingUnit !== undefined || this.source.ordered === true ||
      (placement.key !== undefined && this.#env.flow.byKey?.perKey === 1);
  }

  /** True when a message must not run before another one, which has its ordering unit or its key with `perKey: 1`. */
  follows({ arrival, delivery, placement }: ActiveDelivery, other: ActiveDelivery): boolean {
    const key = this.#env.flow.byKey?.perKey === 1 ? placement.key : undefined;
    const unit = delivery.orderingUnit;
    return other.arrival < arrival && (key !== undefined && key === other.placement.key ||
      unit !== undefined && unit === other.delivery.orderingUnit);
  }

  /** True when a message that has run would lose its place or an attempt on the broker. */
  requeueHarms(active: ActiveDelivery): boolean {
    return this.isOrdered(active) || this.#env.choices.turnedAway === "keep";
  }

  /** True when a retry would leave the order of its key. A FIFO group and a session wait for theirs. */
  retryReorders(active: ActiveDelivery): boolean {
    const { delivery, placement } = active;
    const keepsPlace = this.#env.mode.senderRetries ||
      (this.#env.choices.retryKeepsOrder && this.source.ordered);
    return !keepsPlace && (placement.key ?? delivery.key) != null && this.isOrdered(active);
  }
}
