/**
 * Tracks the queue to which an exchange routed a message.
 *
 * A dead letter names the queue that a redrive should send it back to. That is normally the body's
 * `meta.queue`, but after a fan-out through an exchange, `meta.queue` may be another service's
 * queue. The dead letter must then name the _routed queue_: the queue that the exchange chose.
 *
 * Only the first delivery shows the exchange, because a copy (such as a retry) is published
 * directly to its queue. Copies therefore carry the routed queue in the header `bq-routed-to`.
 * Handlers do not see that header, so they cannot pass it on to a new message.
 *
 * @module
 */

import { HEADER_ROUTED_TO } from "@bq/core/transport";
import type { RabbitHeaders, RabbitMessage, RabbitProperties } from "../client.ts";

/**
 * Returns the queue to which an exchange routed a message, or undefined if it was published
 * directly to a queue. A new route through an exchange overrides the header. Contract: Q18.
 *
 * @param queue The queue that the message was received from.
 */
export function routedToOf(
  queue: string,
  { fields, properties: { headers } }: RabbitMessage,
): string | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) {
    return isRoutedByExchange(queue, fields.exchange, fields.routingKey, headers)
      ? queue
      : carriedRoutedTo(headers);
  }
  // The broker has dead-lettered the message, so `fields` names the dead-letter exchange. The last
  // (oldest) entry of `x-death` has the original route. Ignore that route if the message expired,
  // because its queue may exist only to delay messages, and a redrive to such a queue would fan out
  // to every service again. `Object()` makes a missing or malformed entry safe to destructure.
  const { queue: firstQueue, exchange, reason, "routing-keys": routingKeys } = Object(
    deaths.at(-1),
  );
  const wasRouted = typeof firstQueue === "string" && reason !== "expired" &&
    isRoutedByExchange(firstQueue, exchange, routingKeys?.[0], headers);
  return wasRouted ? firstQueue : carriedRoutedTo(headers);
}

/**
 * Returns `targetQueue` if a redrive is returning the message to its routed queue, from which the
 * broker dead-lettered it, or else undefined. Unlike `routedToOf`, this accepts a queue in which
 * the message expired, because the redrive shows that it is a work queue.
 */
export function routedToIfReturning(
  targetQueue: string,
  { properties: { headers } }: RabbitMessage,
): string | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) return undefined;
  const { queue, exchange, "routing-keys": routingKeys } = Object(deaths.at(-1));
  return queue === targetQueue &&
      isRoutedByExchange(targetQueue, exchange, routingKeys?.[0], headers)
    ? targetQueue
    : undefined;
}

/** Returns the routed queue that a copy carries in `bq-routed-to`, if any. */
export function carriedRoutedTo(headers: RabbitHeaders | undefined): string | undefined {
  return nonBlankString(headers?.[HEADER_ROUTED_TO]);
}

/** Adds the header `bq-routed-to`, unless `routedTo` is undefined. */
export function withRoutedTo(
  properties: RabbitProperties,
  routedTo: string | undefined,
): RabbitProperties {
  if (routedTo === undefined) return properties;
  return { ...properties, headers: { ...properties.headers, [HEADER_ROUTED_TO]: routedTo } };
}

/** Returns true if a named exchange chose `queue`, and did not merely delay the message. */
function isRoutedByExchange(
  queue: string,
  exchange: unknown,
  routingKey: unknown,
  headers: RabbitHeaders | undefined,
): boolean {
  if (nonBlankString(exchange) === undefined) return false;
  // With `delay: { exchange }`, the transport itself sends delayed messages through an exchange.
  const isOnlyDelayed = routingKey === queue && headers?.["x-delay"] !== undefined;
  return !isOnlyDelayed;
}

function nonBlankString(value: unknown): string | undefined {
  return typeof value === "string" && value.trim() !== "" ? value : undefined;
}
