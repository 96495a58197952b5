/**
 * The Apache Pulsar transport for BabelQueue. It uses Pulsar's WebSocket service or native client.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { pulsar } from "@bq/pulsar";
 *
 * const bq = new BabelQueue(pulsar("ws://localhost:8080"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
 * });
 * await bq.run({ concurrency: 50 });
 * ```
 *
 * @module
 */

export { pulsar, type PulsarTransport } from "./transport.ts";
export type { PulsarClientOptions, PulsarOptions } from "./options.ts";
export type {
  PulsarClient,
  PulsarClientConsumer,
  PulsarClientMessage,
  PulsarClientProducer,
} from "./clients/native_types.ts";
export type { PulsarSubscriptionType } from "./policy.ts";
