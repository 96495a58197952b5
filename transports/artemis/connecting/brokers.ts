/**
 * The brokers that speak AMQP 1.0, but on which the guarantees of this transport do not hold.
 *
 * @module
 */

import { ConnectionError } from "@bq/core/transport";
import type { RheaConnection } from "../client.ts";

/** The hosts of Service Bus in the public and the sovereign clouds. Its open frame names no product. */
const SERVICE_BUS = /\.servicebus\.(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn)\.?$/i;

/**
 * The fatal error for such a broker; undefined for any other.
 *
 * @param doing The action that fails.
 * @param connection Its properties are known once it is open, its host at any time.
 */
export function refusedBroker(
  doing: string,
  { properties, options }: Pick<RheaConnection, "properties" | "options">,
): ConnectionError | undefined {
  const why = /^rabbitmq/i.test(String(properties?.["product"]))
    ? "it is RabbitMQ, where this transport would lose messages; use rabbitmq() of @bq/rabbitmq"
    : SERVICE_BUS.test(options?.host ?? "")
    ? "it is Azure Service Bus, whose locks this transport does not renew; use @bq/azure-service-bus"
    : undefined;
  return why === undefined
    ? undefined
    : new ConnectionError(`Cannot ${doing}: ${why}`, { fatal: true });
}
