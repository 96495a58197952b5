/**
 * Gives operator tools a message's native AMQP properties, so that they can export it, import it
 * unchanged, and show why the broker dead-lettered it.
 *
 * @module
 */

import { type BrokerCause, isBytes, type Original } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { RabbitHeaders, RabbitMessage, RabbitProperties } from "../client.ts";
import { latestDeathOf, verbatimProperties } from "../message.ts";
import { withRoutedTo } from "./routed_to.ts";

/** Tells an operator what a message loses when a tool browses it, which republishes it. */
export const REWRITE_CHANGES: string =
  "A republished message is persistent and keeps its properties and headers, including " +
  "'x-death'. It loses the 'CC' header, its exchange and routing key, and any 'user_id' that " +
  "names another user. Its time to live and its quorum queue delivery count are reset.";

/** A description of each `reason` in the `x-death` header. */
const DEATH_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["rejected", "a consumer rejected it"],
  ["expired", "its time to live ended"],
  ["maxlen", "its queue was full"],
  ["delivery_limit", "it reached the delivery limit of its queue"],
]);

/**
 * Returns a message's exportable properties, and the cause if the broker dead-lettered it.
 *
 * @param user The connection's user. Another user's `user_id` is not kept.
 * @param routedTo The queue to which an exchange routed the message.
 */
export function originalOf(
  message: RabbitMessage,
  user: string | undefined,
  routedTo: string | undefined,
): Original {
  const death = latestDeathOf(message.properties.headers);
  return {
    cause: death && describeDeath(death),
    native: () => withRoutedTo(verbatimProperties(message, user), routedTo),
  };
}

/** Converts the result of `Original.native`, as read from an export, back into properties. */
export function fromNative(native: unknown): Pick<RabbitMessage, "properties"> {
  return { properties: withBuffers(native) as RabbitProperties };
}

function describeDeath({ reason, queue, time }: RabbitHeaders): BrokerCause {
  const reasonCode = typeof reason === "string" ? reason : "";
  const description = DEATH_DESCRIPTIONS.get(reasonCode);
  // amqplib reads a timestamp as `{ "!": "timestamp", value }`, in seconds.
  const seconds: unknown = Object(time).value;
  return {
    reason: reasonCode,
    error: `RabbitMQ dead-lettered it${description === undefined ? "" : `: ${description}`}`,
    queue: queue as string,
    atMs: typeof seconds === "number" ? seconds * 1_000 : undefined,
  };
}

/** Converts all bytes to `Buffer`s, because amqplib would encode other byte arrays as tables. */
function withBuffers(value: unknown): unknown {
  if (isBytes(value)) return Buffer.from(value);
  if (Array.isArray(value)) return value.map(withBuffers);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, withBuffers(item)]));
}
