/**
 * Determines which of a worker's deliveries must stay in order, and what would break that order.
 *
 * An order comes from the broker's _ordering unit_ (a partition, FIFO group or session), or from a
 * key under the option `perKey: 1`. `Backlog` enforces it.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

export class Order {
  /** The transport's unwrapped subscription, because a plugin's wrapper may omit these fields. */
  source: Pick<Subscription, "lookAhead" | "cumulative" | "ordered" | "fixedWindow"> = {};
  /**
   * The highest `arrival` (sequence number) of any started delivery, if the broker keeps a single
   * offset (`cumulative`), and otherwise 0. There, a requeue also redelivers all later messages, so
   * a stopping worker runs the deliveries up to this number instead of requeueing them.
   */
  latestStarted = 0;
  readonly #env: DeliveryEnvironment;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  started({ arrival }: ActiveDelivery): void {
    if (this.source.cumulative) this.latestStarted = Math.max(this.latestStarted, arrival);
  }

  /** True for a message of a partition, a FIFO group, a session, or a key with `perKey: 1`. */
  isOrdered({ delivery, placement }: ActiveDelivery): boolean {
    return delivery.orderingUnit !== undefined || this.source.ordered === true ||
      (placement.key !== undefined && this.#env.flow.byKey?.perKey === 1);
  }

  /** True if `other` arrived earlier, in the same ordering unit or `perKey: 1` key. */
  follows({ arrival, delivery, placement }: ActiveDelivery, other: ActiveDelivery): boolean {
    const key = this.#env.flow.byKey?.perKey === 1 ? placement.key : undefined;
    const unit = delivery.orderingUnit;
    return other.arrival < arrival && (key !== undefined && key === other.placement.key ||
      unit !== undefined && unit === other.delivery.orderingUnit);
  }

  /** True if requeueing a message that has run would cost it its position or an attempt. */
  requeueHarms(active: ActiveDelivery): boolean {
    return this.isOrdered(active) || this.#env.choices.countsRequeues;
  }

  /**
   * True if later messages with the same key could overtake this one's retry. In a FIFO group or a
   * session they cannot, because they wait for the retry.
   */
  retryReorders(active: ActiveDelivery): boolean {
    const { delivery, placement } = active;
    return !this.retryKeepsPosition && (placement.key ?? delivery.key) != null &&
      this.isOrdered(active);
  }

  /** True if the broker or the sender makes later messages wait for a retry. */
  get retryKeepsPosition(): boolean {
    return this.#env.mode.senderRetries ||
      (this.#env.choices.retryKeepsOrder && this.source.ordered === true);
  }
}
