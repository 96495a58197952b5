/**
 * Encodes and decodes a _timer_, a delayed message in the companion's store. The stored form is one
 * line of JSON, a line feed, and then the message's body byte for byte.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";
import { fromBase64, toBase64Text } from "../../../core/base64.ts";
import {
  type CompanionSupport,
  HEADER_ROUTED_TO,
} from "../../../transports/kit/companion_support.ts";
import type { Delivery, Outgoing } from "../../../transports/kit/transport.ts";

/** A message that is ready to publish, and its due time. */
export interface Timer {
  /** The queue's name, as the publisher gave it. */
  readonly queue: string;
  /** The requested time, in Unix milliseconds. Unlike the store's due time, no claim moves it. */
  readonly dueAtMs: number;
  readonly message: Pick<Outgoing, "body" | "headers" | "key" | "timer">;
  /** The version of a cancelable message. Its retries keep the same version. */
  readonly messageVersion?: string | undefined;
  /** Set on the retry of a cancelable message: the id of that message's timer. */
  readonly retryOf?: string | undefined;
}

/** The line of JSON that precedes the body. */
interface TimerHeader {
  readonly v: 1;
  readonly queue: string;
  readonly due_at: number;
  readonly headers?: Readonly<Record<string, string>> | undefined;
  readonly key?: string | null | undefined;
  /** A binary key, in Base64. */
  readonly key_base64?: string | undefined;
  /** Replaces `meta.id` for a broker that detects duplicates. */
  readonly write_id?: string | undefined;
  /** Restricts a copy to one consumer group or subscription. */
  readonly copy_for?: string | undefined;
  /** A copy's broker-specific properties, in a form that only its transport reads. */
  readonly properties?: string | undefined;
  /** Asks for the head of the queue, for a parent job that takes the place of its last part. */
  readonly to_head?: true | undefined;
  readonly message_version?: string | undefined;
  readonly retry_of?: string | undefined;
}

/** The due time that _parks_ an unpublishable timer: the latest Unix time that a `Date` allows. */
export const PARKED_AT_MS = 8.64e15;

/** The furthest that a claim or a failed publish moves a due timer into the future. */
export const MAX_POSTPONED_MS = 30_000;

/**
 * The `meta` member that holds the due time of a message with a long delay, so that tools measure
 * its age from then. Extra members of `meta` survive retries and dead letters. Contract: C31.
 */
export const DUE_MEMBER = "bq_due_at";

const LINE_FEED = 10;

/** Returns a _copy_ of a delivery: the message to publish to `queue` in its place. */
export function copyOfDelivery(
  delivery: Delivery,
  queue: string,
  support: CompanionSupport = {},
): Timer["message"] {
  const { body, headers, key, routedTo } = delivery;
  const copyFor = support.copyFor?.(queue);
  const properties = support.propertiesOf?.(delivery);
  return {
    body,
    headers: routedTo === undefined ? headers : { ...headers, [HEADER_ROUTED_TO]: routedTo },
    ...(key !== undefined && { key }),
    timer: { ...(copyFor !== undefined && { copyFor }), ...(properties && { properties }) },
  };
}

export function encodeTimer(
  { queue, dueAtMs, message, messageVersion, retryOf }: Timer,
): Uint8Array {
  const { body, headers, key, timer } = message;
  const header: TimerHeader = {
    v: 1,
    queue,
    due_at: dueAtMs,
    headers: Object.keys(headers ?? {}).length > 0 ? headers : undefined,
    ...(isBytes(key) ? { key_base64: toBase64Text(key) } : { key }),
    write_id: timer?.writeId,
    copy_for: timer?.copyFor,
    properties: timer?.properties,
    to_head: timer?.toHead,
    message_version: messageVersion,
    retry_of: retryOf,
  };
  const headerLine = new TextEncoder().encode(`${JSON.stringify(header)}\n`);
  const data = new Uint8Array(headerLine.length + body.length);
  data.set(headerLine);
  data.set(body, headerLine.length);
  return data;
}

/**
 * Decodes a stored timer.
 *
 * @throws {Error} if the bytes are not a timer, or are in a newer format.
 */
export function decodeTimer(data: Uint8Array): Timer {
  const headerEnd = data.indexOf(LINE_FEED);
  const header = JSON.parse(
    new TextDecoder().decode(data.subarray(0, Math.max(0, headerEnd))),
  ) as TimerHeader;
  if (header?.v !== 1) {
    throw new Error(`its format version is ${header?.v}, but this release reads only version 1`);
  }
  const { queue, due_at: dueAtMs, headers, write_id: writeId, copy_for: copyFor, properties } =
    header;
  if (!Number.isInteger(dueAtMs)) throw new Error("it has no valid due time");
  const key = header.key_base64 === undefined ? header.key : fromBase64(header.key_base64);
  const message = {
    body: data.subarray(headerEnd + 1),
    ...(headers && { headers }),
    ...(key !== undefined && { key }),
    timer: {
      ...(writeId && { writeId }),
      ...(copyFor && { copyFor }),
      ...(properties && { properties }),
      ...(header.to_head && { toHead: header.to_head }),
    },
  };
  const { message_version: messageVersion, retry_of: retryOf } = header;
  return { queue, dueAtMs, message, ...(messageVersion && { messageVersion, retryOf }) };
}
