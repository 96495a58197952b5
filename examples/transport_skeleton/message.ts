/**
 * Pure functions that convert between the library's messages and the broker's native format.
 *
 * The body is the JSON envelope. A few of its fields, called its _projection_, are also copied into
 * native properties. The user's headers become the remaining properties.
 *
 * @module
 */

import {
  type Counting,
  type Delivery,
  type HeaderCarrier,
  NO_HEADERS,
  type Outgoing,
  outgoingHeaders,
  projectionOf,
  recordHeaders,
  type Settlement,
} from "@bq/core/transport";
import type { SkeletonMessage, SkeletonReceived } from "./client.ts";

const URN_PROPERTY = "bq-job";
const MESSAGE_ID_PROPERTY = "bq-message-id";
const ATTEMPTS_PROPERTY = "bq-attempts";
/** The properties that hold the projection. A user's header with such a name is dropped. */
const RESERVED: ReadonlySet<string> = new Set([
  URN_PROPERTY,
  MESSAGE_ID_PROPERTY,
  ATTEMPTS_PROPERTY,
]);

/**
 * Builds a native message whose properties are the user's headers and the body's projection.
 *
 * @param attemptsOverride The attempt count to store. If undefined, the body's count is used.
 * @param canonical True if this library encoded the body, which makes the projection cheap to read.
 */
function toNativeMessage(
  body: Uint8Array,
  headers: HeaderCarrier | undefined,
  attemptsOverride: number | undefined,
  canonical: boolean = false,
): SkeletonMessage {
  const properties: Record<string, string> = Object.create(null);
  for (const name of Object.keys(headers ?? {})) {
    if (!RESERVED.has(name)) properties[name] = headers![name]!;
  }
  const projection = projectionOf(body, canonical);
  if (projection !== null) {
    properties[URN_PROPERTY] = projection.urn;
    properties[MESSAGE_ID_PROPERTY] = projection.messageId;
  }
  const attempts = attemptsOverride ?? projection?.attempts;
  if (attempts !== undefined) properties[ATTEMPTS_PROPERTY] = String(attempts);
  return { body: new Uint8Array(body), properties };
}

/** Converts a message that is being published to the native format. */
export function published(message: Outgoing): SkeletonMessage {
  const { body, canonical, from, verbatim } = message;
  // A `verbatim` republish keeps the attempt count from the original delivery's property.
  const attempts = verbatim ? from?.counting.beside : undefined;
  return toNativeMessage(body, outgoingHeaders(message), attempts, canonical);
}

/** Builds the copy that replaces a delivery when it is retried or released to other consumers. */
export function copyOf(
  { body, headers, counting }: Delivery,
  settlement: Extract<Settlement, { kind: "retry" | "release" }>,
): SkeletonMessage {
  return settlement.kind === "retry"
    ? toNativeMessage(settlement.body, headers, settlement.attempts)
    : toNativeMessage(body, headers, counting.beside);
}

/** Builds a delivery's dead letter. `record` is the dead letter's body. */
export function recordOf(delivery: Delivery, record: Uint8Array): SkeletonMessage {
  return toNativeMessage(record, recordHeaders(delivery.headers), undefined);
}

/** Converts a received native message to a `Delivery`. */
export function deliveryOf(queue: string, { body, properties }: SkeletonReceived): Delivery {
  let headers: Record<string, string> | undefined;
  for (const [name, value] of Object.entries(properties)) {
    if (RESERVED.has(name)) continue;
    headers ??= Object.create(null) as Record<string, string>;
    headers[name] = value;
  }
  return {
    queue,
    body,
    headers: headers === undefined ? NO_HEADERS : Object.freeze(headers),
    counting: countingOf(properties[ATTEMPTS_PROPERTY]),
  };
}

/**
 * Parses the attempts property into `beside`, the count that the worker uses if the body has no
 * readable count. A number of at most 15 digits is always a safe integer.
 */
function countingOf(attempts: string | undefined): Counting {
  return attempts !== undefined && /^[0-9]{1,15}$/.test(attempts)
    ? { beside: Number(attempts) }
    : {};
}
