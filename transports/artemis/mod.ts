/**
 * The BabelQueue transport for Apache ActiveMQ Artemis. It also runs on ActiveMQ Classic and Qpid
 * Broker-J, with the limits that `docs/brokers/artemis.md` lists.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { artemis } from "@bq/artemis";
 *
 * const bq = new BabelQueue(artemis("artemis://localhost:5672"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
 * });
 * await bq.run({ concurrency: 50 });
 * ```
 *
 * @module
 */

export { artemis, type ArtemisTransport } from "./transport.ts";
export type { ArtemisClientOptions, ArtemisOptions } from "./options.ts";
export type { AmqpConnection, AmqpConnectionEvent } from "./client.ts";
