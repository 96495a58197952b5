/**
 * The stored form of a timer: one line of JSON, a line feed, and the body byte for byte.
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

/** A finished message and its time. */
export interface Timer {
  /** The queue, as its publisher has named it. */
  readonly queue: string;
  /** The time that was asked for, in Unix milliseconds. */
  readonly dueAtMs: number;
  readonly message: Pick<Outgoing, "body" | "headers" | "key" | "timer">;
  /** The version of a cancelable message. Its retries have the same one. */
  readonly messageVersion?: string | undefined;
  /** For such a retry, the id of its message's timer. */
  readonly retryOf?: string | undefined;
}

/** The first line. */
interface Head {
  readonly v: 1;
  readonly queue: string;
  readonly due_at: number;
  readonly headers?: Readonly<Record<string, string>> | undefined;
  readonly key?: string | null | undefined;
  /** A key of bytes, in Base64. */
  readonly key_base64?: string | undefined;
  readonly write_id?: string | undefined;
  readonly copy_for?: string | undefined;
  /** The native properties of a copy, in a form that only its transport reads. */
  readonly properties?: string | undefined;
  readonly message_version?: string | undefined;
  readonly retry_of?: string | undefined;
}

/** The time of a parked timer in its store: the latest that a `Date` has, in Unix milliseconds. */
export const PARKED_AT_MS = 8.64e15;

/** A claim or a refusal moves the time of a due timer in its store at most so far ahead, in milliseconds. */
export const MAX_POSTPONED_MS = 30_000;

/** The member of `meta` with the due time of a long timer, from which tools count its age. Contract: C31. */
export const DUE_MEMBER = "bq_due_at";

const LINE_FEED = 10;

/** Returns the message that takes the place of a delivery on a queue. */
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

/** Returns the bytes that a store keeps. */
export function encodeTimer(
  { queue, dueAtMs, message, messageVersion, retryOf }: Timer,
): Uint8Array {
  const { body, headers, key, timer } = message;
  const head: Head = {
    v: 1,
    queue,
    due_at: dueAtMs,
    headers: Object.keys(headers ?? {}).length > 0 ? headers : undefined,
    ...(isBytes(key) ? { key_base64: toBase64Text(key) } : { key }),
    write_id: timer?.writeId,
    copy_for: timer?.copyFor,
    properties: timer?.properties,
    message_version: messageVersion,
    retry_of: retryOf,
  };
  const line = new TextEncoder().encode(`${JSON.stringify(head)}\n`);
  const data = new Uint8Array(line.length + body.length);
  data.set(line);
  data.set(body, line.length);
  return data;
}

/**
 * Reads the bytes of a store.
 *
 * @throws {Error} when they are no timer, or one of a later format.
 */
export function decodeTimer(data: Uint8Array): Timer {
  const end = data.indexOf(LINE_FEED);
  const head = JSON.parse(new TextDecoder().decode(data.subarray(0, Math.max(0, end)))) as Head;
  if (head?.v !== 1) throw new Error(`it has the format ${head?.v}, and this release reads 1`);
  const { queue, due_at: dueAtMs, headers, write_id: writeId, copy_for: copyFor, properties } =
    head;
  if (!Number.isInteger(dueAtMs)) throw new Error("it has no time");
  const key = head.key_base64 === undefined ? head.key : fromBase64(head.key_base64);
  const message = {
    body: data.subarray(end + 1),
    ...(headers && { headers }),
    ...(key !== undefined && { key }),
    timer: {
      ...(writeId && { writeId }),
      ...(copyFor && { copyFor }),
      ...(properties && { properties }),
    },
  };
  const { message_version: messageVersion, retry_of: retryOf } = head;
  return { queue, dueAtMs, message, ...(messageVersion && { messageVersion, retryOf }) };
}
