/**
 * The RabbitMQ transport for BabelQueue, with publisher confirms, prefetch and durable delays.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { rabbitmq } from "@bq/rabbitmq";
 *
 * const bq = new BabelQueue(rabbitmq("amqp://localhost"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
 * });
 * await bq.run({ concurrency: 100 });
 * ```
 *
 * @module
 */

export { rabbitmq } from "./transport.ts";
export type { RabbitmqClientOptions, RabbitmqOptions } from "./options.ts";
export type {
  RabbitChannel,
  RabbitConfirmChannel,
  RabbitConnection,
  RabbitEmitter,
  RabbitHeaders,
  RabbitListener,
  RabbitMessage,
  RabbitProperties,
  RabbitQueueState,
} from "./client.ts";
export { quorumDelayQueueOf } from "./publishing/delays.ts";
