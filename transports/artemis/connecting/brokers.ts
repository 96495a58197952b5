/**
 * Detects brokers that speak AMQP 1.0, but on which this transport cannot keep its guarantees.
 *
 * @module
 */

import { ConnectionError } from "@bq/core/transport";
import type { RheaConnection } from "../client.ts";

/**
 * Azure Service Bus hosts in the public and sovereign clouds. The service must be recognized by its
 * host, because it announces no product name when the connection opens.
 */
const SERVICE_BUS_HOST = /\.servicebus\.(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn)\.?$/i;

/**
 * Returns a fatal error if the broker is RabbitMQ or Azure Service Bus, and otherwise undefined.
 *
 * @param action What the caller is trying to do, for the error message.
 * @param connection Before it opens, it has no `properties`, so only the host is checked.
 */
export function unsupportedBrokerError(
  action: string,
  { properties, options }: Pick<RheaConnection, "properties" | "options">,
): ConnectionError | undefined {
  const reason = /^rabbitmq/i.test(String(properties?.["product"]))
    ? "the broker is RabbitMQ, on which this transport would lose messages; use rabbitmq() from " +
      "@bq/rabbitmq (@bq/core/rabbitmq if installed from git)"
    : SERVICE_BUS_HOST.test(options?.host ?? "")
    ? "the broker is Azure Service Bus, whose message locks this transport does not renew; use " +
      "@bq/azure-service-bus (@bq/core/azure-service-bus if installed from git)"
    : undefined;
  return reason === undefined
    ? undefined
    : new ConnectionError(`Cannot ${action}: ${reason}`, { fatal: true });
}
