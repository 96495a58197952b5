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
  const { broker } = host.simulated.plan;
  const counting: Counting = {
    ...(broker.counting === "floor" && item.delivered > 1 ? { floor: item.delivered - 1 } : {}),
    ...(broker.counting === "replaces" && item.header !== undefined
      ? { replaces: item.header }
      : {}),
    ...(item.beside === undefined ? {} : { beside: item.beside }),
  };
  // A delivery can have a key or an ordering unit only if its process uses flow control.
  const flow = host.flow && host.simulated.plan.flow;
  const key = flow && keyOf(flow, item.message.serial);
  const orderingUnit = flow && unitOf(flow, item.message.serial);
  const delivery: Delivery = {
    queue: item.queue,
    body: item.body.slice(),
    // Each delivery gets its own object, so that `ctx.headers` identifies a handler's delivery.
    headers: Object.assign(Object.create(null), item.headers),
    counting,
    ...(broker.marksCrashes && item.crashes > 0 && { crashes: item.crashes }),
    // A quorum queue (`marks`) counts crashes and requeues alike, so a message with a high count is
    // suspected of crashing workers.
    ...(broker.marks && item.delivered > broker.marks.suspect && { crashes: 1 }),
    ...(broker.deliveryLimit < Infinity &&
      { deliveriesLeft: broker.deliveryLimit - item.delivered }),
    ...(key && { key }),
    ...(orderingUnit && { orderingUnit }),
    // A gated message has a schema version that the library does not support.
    ...(item.gated ? { schemaVersion: "2" } : broker.gate ? { schemaVersion: "1" } : {}),
    ...(broker.leaseMs === null ? {} : { leaseUntilMs: host.wallMs + broker.leaseMs }),
  };
  item.leasedTo = delivery;
  return new Delivered(delivery, item, host);
}
