/**
 * The Azure Service Bus transport for BabelQueue. It supports queues, topics and sessions.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { serviceBus } from "@bq/azure-service-bus";
 *
 * const url = "Endpoint=sb://shop.servicebus.windows.net;SharedAccessKeyName=worker;SharedAccessKey=key";
 * const bq = new BabelQueue(serviceBus(url), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 16 });
 * ```
 *
 * @module
 */

export { serviceBus, type ServiceBusTransport } from "./transport.ts";
export type { NamespaceOptions, ServiceBusClientOptions, ServiceBusOptions } from "./options.ts";
export type { ServiceBusClient } from "./client.ts";
export type { AccessToken, TokenCredential } from "./connecting/tokens.ts";
