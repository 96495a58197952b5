/**
 * What RabbitMQ stores beside a body, as the tools of an operator read it and write it again.
 *
 * @module
 */

import { type BrokerCause, isBytes, type Original } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { RabbitHeaders, RabbitMessage, RabbitProperties } from "../client.ts";
import { deathOf, verbatimProperties } from "../message.ts";
import { withRoutedTo } from "../routed_to.ts";

/** What a look cannot keep. */
export const REWRITE_CHANGES: string =
  "A copy is persistent and keeps its properties and headers, 'x-death' too, but not 'CC', its " +
  "exchange and routing key, or the 'user_id' of another user. Its time to live and the " +
  "delivery count of a quorum queue are reset.";

/** The end of a sentence for each reason in `x-death`. */
const REASONS: ReadonlyMap<string, string> = new Map([
  ["rejected", "a consumer rejected it"],
  ["expired", "its time to live ended"],
  ["maxlen", "its queue was full"],
  ["delivery_limit", "it reached the delivery limit of its queue"],
]);

/**
 * @param user User of the connection.
 * @param routedTo The queue to which an exchange routed the message.
 */
export function originalOf(
  message: RabbitMessage,
  user: string | undefined,
  routedTo: string | undefined,
): Original {
  const death = deathOf(message.properties.headers);
  return {
    cause: death && causeOf(death),
    native: () => withRoutedTo(verbatimProperties(message, user), routedTo),
  };
}

/** Reads the native form of an export. */
export function fromNative(native: unknown): Pick<RabbitMessage, "properties"> {
  return { properties: withBuffers(native) as RabbitProperties };
}

function causeOf({ reason, queue, time }: RabbitHeaders): BrokerCause {
  const word = typeof reason === "string" ? reason : "";
  const why = REASONS.get(word);
  // amqplib reads a timestamp as `{ "!": "timestamp", value }`, in seconds.
  const seconds: unknown = Object(time).value;
  return {
    reason: word,
    error: `RabbitMQ dead-lettered it${why === undefined ? "" : `: ${why}`}`,
    queue: queue as string,
    atMs: typeof seconds === "number" ? seconds * 1_000 : undefined,
  };
}

/** amqplib takes other bytes than a `Buffer` for a table. */
function withBuffers(value: unknown): unknown {
  if (isBytes(value)) return Buffer.from(value);
  if (Array.isArray(value)) return value.map(withBuffers);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([name, one]) => [name, withBuffers(one)]));
}
