/**
 * The delivery limit of RabbitMQ's quorum queues: the worker ends a message before the broker deletes it.
 *
 * @module
 */

import type { RabbitConnection, RabbitMessage } from "./client.ts";
import { brokerVersionOf } from "./internals.ts";
import { deliveriesOf } from "./message.ts";
import type { ResolvedOptions } from "./options.ts";

/** The limit that RabbitMQ 4 gives a quorum queue without one. RabbitMQ 3 gives none. */
const DEFAULT_LIMIT = 20;

/** Deliveries that are left for writing the record, because another message may end the worker meanwhile. */
const RESERVE = 5;

/** A message that is returned unhandled has a count of at most 2, and must not be ended. */
const MIN_COUNT = 3;

/**
 * The broker's count of deliveries from which no handler runs any more; infinite where no limit is known.
 * A client cannot read the limit of a queue or of a policy. Contract: Q16.
 */
export function lastCountOf(
  { declare }: ResolvedOptions,
  connection: RabbitConnection | undefined,
): number {
  const given = typeof declare === "object" ? declare.arguments["x-delivery-limit"] : undefined;
  const isVersion3 = brokerVersionOf(connection)?.startsWith("3.");
  const limit = typeof given === "number" ? given : isVersion3 ? -1 : DEFAULT_LIMIT;
  return limit < 0 ? Infinity : Math.max(MIN_COUNT, limit - RESERVE);
}

/** The broker's count of earlier deliveries. On a first delivery the header is the publisher's, and does not count. */
export function countOf({ fields, properties }: RabbitMessage): number {
  return fields.redelivered ? deliveriesOf(properties.headers) : 0;
}
