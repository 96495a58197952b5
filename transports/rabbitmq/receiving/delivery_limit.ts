/**
 * The delivery limit of RabbitMQ's quorum queues: what the count of deliveries says, and what a return may add to it.
 *
 * @module
 */

import type { RabbitConnection, RabbitMessage, RabbitProperties } from "../client.ts";
import { brokerVersionOf } from "../internals.ts";
import { deliveriesOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";

/** The limit that RabbitMQ 4 gives a quorum queue without one. RabbitMQ 3 gives none. */
const DEFAULT_LIMIT = 20;

/** Deliveries that are left for writing the record, because another message may end the worker meanwhile. */
const RESERVE = 5;

/** The lowest count at which a message is ended. Below it there is room for a return, and for a run alone. */
const MIN_COUNT = 3;

/** Deliveries before the last count in which a message runs alone. */
const SUSPECT_SPAN = 5;

/** The count that returns may reach where the limit is not known. That is safe for every limit of two and more. */
const SAFE_COUNT = 2;

/** The header in which the copy of a suspect keeps its count, because the broker counts a copy from 0. */
const CARRIED = "bq-deliveries";

/** The meaning of the broker's count on one queue. No return raises an ordinary message to `suspect`, or a suspect to `last`. */
export interface CountThresholds {
  /** The broker's limit, as far as it is known. */
  readonly limit: number;
  /** From this count on, a message is returned as a copy. */
  readonly copied: number;
  /** From this count on, a message runs alone. */
  readonly suspect: number;
  /** From this count on, a suspect is returned as a copy. It keeps its place for a while only where keys are ordered. */
  readonly suspectCopied: number;
  /** From this count on, no handler runs. */
  readonly last: number;
}

/**
 * Returns the thresholds. A client cannot read the limit of a queue or of a policy, so a message keeps its place for long only
 * where the options name the limit, or the worker promises an order. Contract: Q16.
 */
export function countThresholdsOf(
  { declare }: ResolvedOptions,
  connection: RabbitConnection | undefined,
  ordersKeys: boolean = false,
): CountThresholds {
  const given = typeof declare === "object" ? declare.arguments["x-delivery-limit"] : undefined;
  const isVersion3 = brokerVersionOf(connection)?.startsWith("3.");
  const named = typeof given === "number" ? given : isVersion3 ? -1 : DEFAULT_LIMIT;
  const last = Math.max(MIN_COUNT, (named < 0 ? DEFAULT_LIMIT : named) - RESERVE);
  const suspect = Math.max(SAFE_COUNT, last - SUSPECT_SPAN);
  const wanted = ordersKeys || given !== undefined ? Math.max(SAFE_COUNT, suspect - 2) : SAFE_COUNT;
  const copied = Math.min(wanted, suspect - 1);
  const suspectCopied = ordersKeys ? last - 2 : suspect;
  return { limit: named < 0 ? Infinity : named, copied, suspect, suspectCopied, last };
}

/**
 * Returns how often a peek may still put a message of this count back. A peek must never cost a message, so it
 * allows for a limit of one unless the options name another.
 */
export function safePeeksLeft(count: number, { copied, limit }: CountThresholds): number {
  return Math.max(0, Math.min(copied > SAFE_COUNT ? copied : 1, limit) - count);
}

/** Returns true when a message of this count goes back as a copy, which the broker counts from 0. */
export function mustReturnAsCopy(count: number, thresholds: CountThresholds): boolean {
  return count >= (count < thresholds.suspect ? thresholds.copied : thresholds.suspectCopied);
}

/** The broker's count of earlier deliveries. On a first delivery the header is the publisher's, and does not count. */
export function brokerCountOf({ fields, properties }: RabbitMessage): number {
  return fields.redelivered ? deliveriesOf(properties.headers) : 0;
}

/** Returns the count that a copy has taken over; undefined without one. It never ends a message by itself. */
export function carriedCountOf(
  { properties }: RabbitMessage,
  { last }: CountThresholds,
): number | undefined {
  const count = properties.headers?.[CARRIED];
  return typeof count === "number" && count >= 0 ? Math.min(count, last - 1) : undefined;
}

/** Returns the properties of a copy that takes over a count. */
export function withCountHeader(properties: RabbitProperties, count: number): RabbitProperties {
  return { ...properties, headers: { ...properties.headers, [CARRIED]: count } };
}
