/**
 * Converts between the messages of the contract and those of Service Bus. All functions are pure.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  type Counting,
  type Delivery,
  type HeaderCarrier,
  isBytes,
  nativeCounting,
  NO_HEADERS,
  type Original,
  type Outgoing,
  outgoingHeaders,
  type Projection,
  projectionOf,
  readMark,
  SUSPECT_MARK,
  toBase64Text,
  type TransportContext,
  writeIdOf,
} from "@bq/core/transport";
import type { Metadata, NativeMessage, ReceivedMessage } from "./client.ts";
import { acceptsPublishes, isSubQueue } from "./connecting/entities.ts";

const SCHEMA_VERSION = "bq-schema-version";
/** Application properties of the contract. They are never foreign headers. */
const SLOTS: readonly string[] = [SCHEMA_VERSION, "bq-source-lang", "bq-created-at"];
/** Properties that the service adds in the dead-letter sub-queue. A redriven message loses them. */
const DEAD_LETTER_PROPERTIES: readonly string[] = [
  "DeadLetterReason",
  "DeadLetterErrorDescription",
];
/** Limit of a message id, a session id and a partition key, in characters. */
const MAX_ID_LENGTH = 128;
const MAX_REASON_LENGTH = 4_096;
/** The last time that the service can store: the end of the year 9999. */
const MAX_TIME_MS = 253_402_300_799_000;

/** The target and the origin of an outgoing message. */
export interface Write {
  readonly queue: string;
  /** True when the queue has sessions. */
  readonly sessions: boolean;
  readonly context: Pick<TransportContext, "clock" | "bytes">;
  /** The message of `Outgoing.from`, as it was received. */
  readonly original?: Metadata | undefined;
}

/**
 * Makes the native message. Its body is a copy. Contract: A1, A2, A3, A5.
 *
 * @returns The message, or the error for a key or a delay that the service cannot store.
 */
export function toNative(outgoing: Outgoing, write: Write): NativeMessage | Error {
  try {
    return project(outgoing, write);
  } catch (error) {
    return asError(error);
  }
}

function project(outgoing: Outgoing, given: Write): NativeMessage {
  const exported = outgoing.native as Metadata | undefined;
  const write = exported === undefined ? given : { ...given, original: exported };
  const { original } = write;
  const kept = outgoing.verbatim ? original : undefined;
  const projection = kept ? null : projectionOf(outgoing.body, outgoing.canonical);
  const key = keyOf(outgoing, write);
  // A key is always the session too: the sender cannot know whether a topic has a subscription with
  // sessions, and an entity without sessions ignores it.
  const inSession = write.sessions || original?.sessionId !== undefined ||
    (outgoing.key != null && exported === undefined);
  return {
    body: new Uint8Array(outgoing.body),
    messageId: messageIdOf(outgoing, projection, write),
    subject: kept ? kept.subject : projection?.urn,
    correlationId: kept ? kept.correlationId : projection?.traceId ?? undefined,
    contentType: kept ? kept.contentType : "application/json",
    sessionId: inSession ? key : undefined,
    partitionKey: key,
    to: original?.to,
    replyTo: original?.replyTo,
    replyToSessionId: original?.replyToSessionId,
    scheduledEnqueueTimeUtc: dueTimeOf(outgoing, write),
    applicationProperties: kept
      ? kept.applicationProperties ?? {}
      : propertiesOf(outgoing, projection, original),
  };
}

/** Duplicate detection drops a known id, so only the first publish uses `meta.id`. Contract: A4. */
function messageIdOf(outgoing: Outgoing, projection: Projection | null, write: Write): string {
  const id = writeIdOf(outgoing, projection?.messageId ?? "") ?? "";
  return id !== "" && id.length <= MAX_ID_LENGTH ? id : toBase64Text(write.context.bytes(18));
}

function keyOf({ key, recordOf }: Outgoing, write: Write): string | undefined {
  const { queue, sessions, original } = write;
  const inherited = original?.sessionId ?? original?.partitionKey ??
    (sessions ? queue.slice(0, MAX_ID_LENGTH) : undefined);
  if (key === undefined || key === null) return inherited;
  const text = typeof key === "string" ? key : new TextDecoder().decode(key);
  if (text !== "" && text.length <= MAX_ID_LENGTH) return text;
  // The key of a pushed message must not make its record unsendable.
  if (recordOf !== undefined) return inherited;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': the key has ${text.length} characters, limit 1 to ${MAX_ID_LENGTH}`,
  );
}

function dueTimeOf({ delayMs = 0 }: Outgoing, { queue, context }: Write): Date | undefined {
  if (delayMs <= 0) return undefined;
  const dueMs = Math.ceil(context.clock.now() + delayMs);
  if (dueMs <= MAX_TIME_MS) return new Date(dueMs);
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': delay ${delayMs} ms ends too late, limit the year 9999`,
  );
}

function propertiesOf(
  outgoing: Outgoing,
  projection: Projection | null,
  original: Metadata | undefined,
): Record<string, unknown> {
  const properties: Record<string, unknown> = Object.create(null);
  const received = original?.applicationProperties ?? {};
  // Binary properties are no headers, but stay with the message.
  for (const [name, value] of Object.entries(received)) {
    if (isBytes(value) && !SLOTS.includes(name)) properties[name] = value;
  }
  for (const [name, value] of Object.entries(outgoingHeaders(outgoing) ?? NO_HEADERS)) {
    if (SLOTS.includes(name) || DEAD_LETTER_PROPERTIES.includes(name)) continue;
    // A number stays a number: the filter of a subscription compares types.
    properties[name] = headerText(received[name]) === value ? received[name] : value;
  }
  if (projection === null) return properties;
  const { schemaVersion, lang, createdAtMs } = projection;
  if (schemaVersion === 1) properties[SCHEMA_VERSION] = 1;
  if (lang !== "") properties["bq-source-lang"] = lang;
  if (Number.isSafeInteger(createdAtMs)) properties["bq-created-at"] = createdAtMs;
  return properties;
}

/** Reads the `DeliveryCount` of the contract, which is 1 on the first delivery. Contract: A11. */
export function serviceBusCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 1);
}

/**
 * Reads a received message. Contract: A11, A12.
 *
 * @param maxDeliveryCount The limit of its entity. A message beyond it shows that the limit is another.
 */
export function toDelivery(
  queue: string,
  message: ReceivedMessage,
  leaseUntilMs: number,
  maxDeliveryCount: number = 0,
): Delivery {
  const deliveriesLeft = maxDeliveryCount - 1 - (message.deliveryCount ?? 0);
  const key = message.sessionId ?? message.partitionKey;
  return {
    queue,
    body: bodyOf(message),
    headers: headersOf(message),
    ...(typeof key === "string" && { key }),
    schemaVersion: message.applicationProperties?.[SCHEMA_VERSION],
    // The JavaScript SDK returns the AMQP header field, which is `DeliveryCount` - 1.
    counting: serviceBusCounting((message.deliveryCount ?? 0) + 1),
    ...readMark(message.applicationProperties?.[SUSPECT_MARK]),
    ...(deliveriesLeft >= 0 && { deliveriesLeft }),
    leaseUntilMs,
  };
}

/** Returns what Service Bus stores beside body and key. */
export function originalOf(queue: string, message: ReceivedMessage): Original {
  const { deadLetterReason, deadLetterErrorDescription, deadLetterSource } = message;
  const { subject, correlationId, contentType, sessionId, partitionKey } = message;
  const { to, replyTo, replyToSessionId, applicationProperties = {} } = message;
  const source = isSubQueue(queue)
    ? queue.slice(0, queue.lastIndexOf("/"))
    : deadLetterSource ?? "";
  const reason = deadLetterReason ?? "";
  const cause = {
    reason,
    error: deadLetterErrorDescription || `Service Bus dead-lettered it${reason && `: ${reason}`}`,
    // A subscription takes no publish, so the message's own queue decides.
    queue: acceptsPublishes(source) ? source : "",
  };
  return {
    cause: reason !== "" || source !== "" ? cause : undefined,
    native: (): Metadata => ({
      ...{ subject, correlationId, contentType, sessionId, partitionKey },
      ...{ to, replyTo, replyToSessionId, applicationProperties },
    }),
  };
}

/** Returns the bytes of one or more data sections, or of an AMQP string. Other AMQP values become JSON. */
function bodyOf({ body }: ReceivedMessage): Uint8Array {
  if (isBytes(body)) return new Uint8Array(body.buffer, body.byteOffset, body.length);
  if (Array.isArray(body) && body.every(isBytes)) {
    return Uint8Array.from(body.flatMap((section) => [...section]));
  }
  if (body === undefined || body === null) return new Uint8Array();
  return new TextEncoder().encode(typeof body === "string" ? body : JSON.stringify(body));
}

/** Returns the application properties that are foreign headers. */
function headersOf({ applicationProperties = {} }: ReceivedMessage): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name of Object.keys(applicationProperties)) {
    const value = SLOTS.includes(name) || name === SUSPECT_MARK
      ? ""
      : headerText(applicationProperties[name]);
    if (name !== "" && value !== "") (headers ??= Object.create(null))[name] = value;
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

function headerText(value: unknown): string {
  if (value instanceof Date) return value.toJSON() ?? "";
  return ["string", "number", "boolean"].includes(typeof value) ? String(value) : "";
}

/** Returns true when a receiver can get a peeked message. The state `scheduled` can outlast the delay. */
export function isReady(message: ReceivedMessage, nowMs: number): boolean {
  const { state, scheduledEnqueueTimeUtc } = message;
  return state === "scheduled" ? Number(scheduledEnqueueTimeUtc) <= nowMs : state === "active";
}

/** Returns the sequence number. It has 64 bits; the upper 16 name the partition. */
export function sequenceOf(message: ReceivedMessage): bigint {
  return BigInt(message.sequenceNumber.toString());
}

/** Returns the partition that a sequence number names; 0 on an entity without partitions. */
export function partitionOf(sequence: bigint): bigint {
  return sequence >> 48n;
}

/** Returns the options of a native dead-letter call, within the limits of the service. Contract: A15. */
export function deadLetterOptions(reason: string, description: string = ""): object {
  const cut = (text: string): string => text.slice(0, MAX_REASON_LENGTH).toWellFormed();
  return { deadLetterReason: cut(reason), deadLetterErrorDescription: cut(description) };
}
