/**
 * Keeps messages below the delivery limit of a quorum queue, at which the broker drops them.
 *
 * The broker's delivery count rises with a crash, but also with a harmless requeue. So
 * `RabbitmqSource` acts at three thresholds as the count grows:
 *
 * 1. `copyAt`: the message is requeued as a republished _copy_, which the broker counts from 0.
 * 2. `suspectAt`: the message is a _suspect_. It may be crashing workers, so it runs alone.
 * 3. `giveUpAt`: the worker dead-letters the message without running it, if dead-lettering is on.
 *
 * @module
 */

import type { Delivery, SubscribeOptions } from "@bq/core/transport";
import type { RabbitConnection, RabbitMessage, RabbitProperties } from "../client.ts";
import { brokerVersionOf } from "../internals.ts";
import { deliveryCountOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";

/** RabbitMQ 4's default limit for a quorum queue. RabbitMQ 3 has no default limit. */
const DEFAULT_LIMIT = 20;

/** Spare deliveries for writing the dead letter, because another message may crash the worker. */
const RESERVED_DELIVERIES = 5;

/** The minimum for `giveUpAt`. It leaves room for one requeue and one run as a suspect. */
const MIN_LAST_COUNT = 3;

/** The number of deliveries before `giveUpAt` in which a message is a suspect. */
const SUSPECT_DELIVERIES = 5;

/** The count that requeues may reach if the limit is unknown. Any limit of 2 or more allows it. */
const SAFE_REQUEUE_COUNT = 2;

/** Carries a suspect's count over to its copy, which the broker counts from 0. */
const COUNT_HEADER = "bq-deliveries";

/**
 * The delivery counts at which a message's treatment changes. They are spaced so that requeues
 * alone never raise an ordinary message to `suspectAt`, or a suspect to `giveUpAt`.
 */
export interface CountThresholds {
  /** The broker's limit as far as it is known; `Infinity` for none. */
  readonly limit: number;
  /** From this count on, a message is requeued as a copy. */
  readonly copyAt: number;
  /** From this count on, a message runs alone. */
  readonly suspectAt: number;
  /** From this count on, a suspect is requeued as a copy. Above `suspectAt` only for ordered keys. */
  readonly copySuspectAt: number;
  /** From this count on, a message is dead-lettered without running, if dead-lettering is on. */
  readonly giveUpAt: number;
}

/**
 * Computes the thresholds. A copy loses its position in the queue, but a client cannot read the
 * real limit of a queue or a policy. So copying starts early, unless the options state the limit or
 * the worker promises an order per key (`ordersKeys`). Contract: Q16.
 */
export function countThresholdsOf(
  { declare }: ResolvedOptions,
  connection: RabbitConnection | undefined,
  ordersKeys: boolean = false,
): CountThresholds {
  const ownLimit = typeof declare === "object" ? declare.arguments["x-delivery-limit"] : undefined;
  const isVersion3 = brokerVersionOf(connection)?.startsWith("3.");
  // A negative limit means that there is none.
  const limit = typeof ownLimit === "number" ? ownLimit : isVersion3 ? -1 : DEFAULT_LIMIT;
  const last = Math.max(MIN_LAST_COUNT, (limit < 0 ? DEFAULT_LIMIT : limit) - RESERVED_DELIVERIES);
  const suspect = Math.max(SAFE_REQUEUE_COUNT, last - SUSPECT_DELIVERIES);
  // The offsets below start the copying before a requeue can reach the next threshold.
  const preferredCopyCount = ordersKeys || ownLimit !== undefined
    ? Math.max(SAFE_REQUEUE_COUNT, suspect - 2)
    : SAFE_REQUEUE_COUNT;
  const copied = Math.min(preferredCopyCount, suspect - 1);
  const suspectCopied = ordersKeys ? last - 2 : suspect;
  return {
    limit: limit < 0 ? Infinity : limit,
    copyAt: copied,
    suspectAt: suspect,
    copySuspectAt: suspectCopied,
    giveUpAt: last,
  };
}

/**
 * Adapts the thresholds for a tool, whose requeues must never exceed a known limit. With a limit of
 * 0, every message goes back as a copy.
 *
 * @param reportedLimit The limit that the management API reports, or `Infinity`.
 */
export function thresholdsForTool(
  thresholds: CountThresholds,
  reportedLimit: number,
): CountThresholds {
  const limit = Math.min(thresholds.limit, reportedLimit);
  return { ...thresholds, limit, copyAt: Math.min(thresholds.copyAt, limit) };
}

/**
 * Returns how many more times a tool may peek at (receive and requeue) a message with this count. A
 * peek must never lose a message, so this assumes a limit of 1 unless the options state another.
 */
export function safePeeksLeft(count: number, { copyAt: copied, limit }: CountThresholds): number {
  return Math.max(0, Math.min(copied > SAFE_REQUEUE_COUNT ? copied : 1, limit) - count);
}

/** Returns true if a message with this count must be requeued as a copy instead of with a nack. */
export function mustReturnAsCopy(count: number, thresholds: CountThresholds): boolean {
  return count >= (count < thresholds.suspectAt ? thresholds.copyAt : thresholds.copySuspectAt);
}

/** Returns the broker's count. A first delivery's header is ignored: a publisher set it. */
export function brokerCountOf({ fields, properties }: RabbitMessage): number {
  return fields.redelivered ? deliveryCountOf(properties.headers) : 0;
}

/** Returns the count in a copy's header, if any, capped so that it cannot reach `giveUpAt` alone. */
export function carriedCountOf(
  { properties }: RabbitMessage,
  { giveUpAt: last }: CountThresholds,
): number | undefined {
  const count = properties.headers?.[COUNT_HEADER];
  return typeof count === "number" && count >= 0 ? Math.min(count, last - 1) : undefined;
}

/** Adds the header that carries a count over to a copy. */
export function withCountHeader(properties: RabbitProperties, count: number): RabbitProperties {
  return { ...properties, headers: { ...properties.headers, [COUNT_HEADER]: count } };
}

/**
 * Translates a quorum queue's delivery count for the worker. `count` is `brokerCount` plus the
 * count that a copy carries.
 *
 * `deliveriesLeft` is how many more deliveries the message can afford. `crashes` is an estimate,
 * because a lost connection raises the count just as a crash does. It is absent below the
 * `suspectAt` threshold and 1 from there on. Once the message must be dead-lettered, shortly before
 * the broker's limit, it is at least the whole count. Contract: Q16.
 */
export function asCountedRedelivery(
  delivery: Delivery,
  { count, brokerCount }: { readonly count: number; readonly brokerCount: number },
  { limit, suspectAt, giveUpAt }: CountThresholds,
  { maxAttempts = 0, deadLetterQueue }: SubscribeOptions,
): Delivery {
  // The broker's limit applies only to its own count, not to the count carried over by a copy.
  const deliveriesLeft = Math.max(0, limit - brokerCount);
  const redelivery: Delivery = { ...delivery, redelivered: true, deliveriesLeft };
  if (count < suspectAt) return redelivery;
  const suspect = { ...redelivery, crashes: 1 };
  if (deadLetterQueue === undefined) return suspect;
  if (count < giveUpAt) {
    // Only the deliveries before `giveUpAt` can still run a handler.
    return { ...suspect, deliveriesLeft: Math.min(deliveriesLeft, giveUpAt - 1 - count) };
  }
  // `floor` is a lower bound on the attempts used. Raising it to `maxAttempts` makes the worker
  // dead-letter the message. The `onFinalFailure` hook may crash too, and runs only if a
  // delivery is left. So report one delivery left at `giveUpAt`, and none after that.
  const floor = Math.max(count, maxAttempts);
  const cappedDeliveriesLeft = Math.min(deliveriesLeft, count === giveUpAt ? 1 : 0);
  const counting = { ...suspect.counting, floor };
  return { ...suspect, crashes: floor, counting, deliveriesLeft: cappedDeliveriesLeft };
}
