/**
 * Tracks the queue to which an exchange routed a message.
 *
 * Behind an exchange, `meta.queue` may name another service's queue, so a dead letter must name the
 * routed queue instead. Only the first delivery shows the exchange, because every copy is published
 * straight to its queue. Copies therefore carry the queue's name in the header `bq-routed-to`.
 * Handlers do not see that header, so they cannot pass it on to a new message.
 *
 * @module
 */

import { HEADER_ROUTED_TO } from "@bq/core/transport";
import type { RabbitHeaders, RabbitMessage, RabbitProperties } from "./client.ts";

/**
 * Returns the queue to which an exchange routed a message, or undefined if it was published
 * straight to a queue. Contract: Q18.
 *
 * @param queue The queue that the message was received from.
 */
export function routedToOf(
  queue: string,
  { fields, properties: { headers } }: RabbitMessage,
): string | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) {
    return isRouted(queue, fields.exchange, fields.routingKey, headers)
      ? queue
      : carriedRoutedTo(headers);
  }
  // The broker has dead-lettered the message, so `fields` names the dead-letter exchange. The last
  // entry of `x-death` has the original route. A queue in which the message expired may be a mere
  // waiting room, and a redrive to it would reach every service again.
  const { queue: firstQueue, exchange, reason, "routing-keys": keys } = Object(deaths.at(-1));
  const wasRouted = typeof firstQueue === "string" && reason !== "expired" &&
    isRouted(firstQueue, exchange, keys?.[0], headers);
  return wasRouted ? firstQueue : carriedRoutedTo(headers);
}

/**
 * Returns `target` if an exchange first routed the message there, and the broker then dead-lettered
 * it. A redrive to that queue shows that it is a work queue, even if the message expired in it.
 */
export function routedToIfReturning(
  target: string,
  { properties: { headers } }: RabbitMessage,
): string | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) return undefined;
  const { queue, exchange, "routing-keys": keys } = Object(deaths.at(-1));
  return queue === target && isRouted(target, exchange, keys?.[0], headers) ? target : undefined;
}

/** Reads the header `bq-routed-to`. */
export function carriedRoutedTo(headers: RabbitHeaders | undefined): string | undefined {
  return nameOf(headers?.[HEADER_ROUTED_TO]);
}

/** Adds the header `bq-routed-to`, unless `routedTo` is undefined. */
export function withRoutedTo(
  properties: RabbitProperties,
  routedTo: string | undefined,
): RabbitProperties {
  if (routedTo === undefined) return properties;
  return { ...properties, headers: { ...properties.headers, [HEADER_ROUTED_TO]: routedTo } };
}

function isRouted(
  queue: string,
  exchange: unknown,
  routingKey: unknown,
  headers: RabbitHeaders | undefined,
): boolean {
  if (nameOf(exchange) === undefined) return false;
  // With `delay: { exchange }`, a delayed message passes that exchange on its way to one queue.
  const isOnlyDelayed = routingKey === queue && headers?.["x-delay"] !== undefined;
  return !isOnlyDelayed;
}

function nameOf(value: unknown): string | undefined {
  return typeof value === "string" && value.trim() !== "" ? value : undefined;
}
