/**
 * Envelope to native message and back: pure functions.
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

const URN = "bq-job";
const MESSAGE_ID = "bq-message-id";
const ATTEMPTS = "bq-attempts";
/** Properties that belong to the contract; a foreign header of that name does not travel. */
const CONTRACT: ReadonlySet<string> = new Set([URN, MESSAGE_ID, ATTEMPTS]);

function nativeMessage(
  body: Uint8Array,
  foreign: HeaderCarrier | undefined,
  count: number | undefined,
  canonical: boolean = false,
): SkeletonMessage {
  const properties: Record<string, string> = Object.create(null);
  for (const name of Object.keys(foreign ?? {})) {
    if (!CONTRACT.has(name)) properties[name] = foreign![name]!;
  }
  const projection = projectionOf(body, canonical);
  if (projection !== null) {
    properties[URN] = projection.urn;
    properties[MESSAGE_ID] = projection.messageId;
  }
  const attempts = count ?? projection?.attempts;
  if (attempts !== undefined) properties[ATTEMPTS] = String(attempts);
  return { body: new Uint8Array(body), properties };
}

/** The native form of a message that is published. */
export function published(message: Outgoing): SkeletonMessage {
  const { body, canonical, from, verbatim } = message;
  const count = verbatim ? from?.counting.beside : undefined;
  return nativeMessage(body, outgoingHeaders(message), count, canonical);
}

/** The native form of a copy that takes the place of a delivery. */
export function copyOf(
  { body, headers, counting }: Delivery,
  how: Extract<Settlement, { kind: "retry" | "release" }>,
): SkeletonMessage {
  return how.kind === "retry"
    ? nativeMessage(how.body, headers, how.attempts)
    : nativeMessage(body, headers, counting.beside);
}

/** The native form of a dead-letter record. */
export function recordOf(delivery: Delivery, record: Uint8Array): SkeletonMessage {
  return nativeMessage(record, recordHeaders(delivery.headers), undefined);
}

/** The delivery that a native message is. */
export function deliveryOf(queue: string, { body, properties }: SkeletonReceived): Delivery {
  let headers: Record<string, string> | undefined;
  for (const [name, value] of Object.entries(properties)) {
    if (CONTRACT.has(name)) continue;
    headers ??= Object.create(null) as Record<string, string>;
    headers[name] = value;
  }
  return {
    queue,
    body,
    headers: headers === undefined ? NO_HEADERS : Object.freeze(headers),
    counting: countingOf(properties[ATTEMPTS]),
  };
}

/** The count beside the body stands in for a body that cannot be read. */
function countingOf(attempts: string | undefined): Counting {
  return attempts !== undefined && /^[0-9]{1,15}$/.test(attempts)
    ? { beside: Number(attempts) }
    : {};
}
