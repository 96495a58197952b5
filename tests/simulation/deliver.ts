/**
 * Converts a message in the simulated broker into the `Delivery` that a worker receives. The seed's
 * `BrokerPlan` decides which metadata the delivery has, such as counts and a lease.
 *
 * @module
 */

import type { Counting, Delivery } from "../../transports/kit/transport.ts";
import type { Stored } from "./broker.ts";
import { Delivered } from "./delivered.ts";
import { keyOf, unitOf } from "./flow/plan.ts";
import type { Host } from "./simulated_broker.ts";

/** Creates the delivery for a message that `host` has just taken, and ties the lease to it. */
export function deliver(host: Host, item: Stored): Delivered {
  const { broker: brokerPlan } = host.simulated.plan;
  // `floor` is the broker's own count of earlier deliveries. `replaces` is a count in a header that
  // overrides the body's `attempts`, and `beside` is the fallback for a body without a count.
  const counting: Counting = {
    ...(brokerPlan.counting === "floor" && item.deliveryCount > 1
      ? { floor: item.deliveryCount - 1 }
      : {}),
    ...(brokerPlan.counting === "replaces" && item.header !== undefined
      ? { replaces: item.header }
      : {}),
    ...(item.beside === undefined ? {} : { beside: item.beside }),
  };
  // A delivery can have a key or an ordering unit only if its process uses flow control.
  const flowPlan = host.flow && host.simulated.plan.flow;
  const key = flowPlan && keyOf(flowPlan, item.message.serial);
  const orderingUnit = flowPlan && unitOf(flowPlan, item.message.serial);
  const delivery: Delivery = {
    queue: item.queue,
    body: item.body.slice(),
    // Each delivery gets its own object, so that `ctx.headers` identifies a handler's delivery.
    headers: Object.assign(Object.create(null), item.headers),
    counting,
    ...(brokerPlan.marksCrashes && item.crashes > 0 && { crashes: item.crashes }),
    // A quorum queue (`marks`) counts crashes and requeues alike, so a message with a high count is
    // suspected of crashing workers.
    ...(brokerPlan.marks && item.deliveryCount > brokerPlan.marks.suspectAt && { crashes: 1 }),
    ...(brokerPlan.deliveryLimit < Infinity &&
      { deliveriesLeft: brokerPlan.deliveryLimit - item.deliveryCount }),
    ...(key && { key }),
    ...(orderingUnit && { orderingUnit }),
    // A gated message has a schema version that the library does not support.
    ...(item.gated ? { schemaVersion: "2" } : brokerPlan.gate ? { schemaVersion: "1" } : {}),
    ...(brokerPlan.leaseMs === null ? {} : { leaseUntilMs: host.wallMs + brokerPlan.leaseMs }),
  };
  item.leasedTo = delivery;
  return new Delivered(delivery, item, host);
}
