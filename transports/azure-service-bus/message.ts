/**
 * Converts between BabelQueue's messages and _native_ Service Bus messages. All functions are pure.
 *
 * The body is the JSON envelope. Some envelope fields (its _projection_) are also copied into
 * native properties, and the user's headers become application properties. An _entity_ is a queue,
 * topic or subscription, and a _sub-queue_ is an entity's built-in dead-letter queue. A _redrive_
 * republishes a dead letter so that it is handled again.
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

const SCHEMA_VERSION_PROPERTY = "bq-schema-version";
/** The application properties that carry envelope fields. They are never treated as headers. */
const ENVELOPE_PROPERTIES: readonly string[] = [
  SCHEMA_VERSION_PROPERTY,
  "bq-source-lang",
  "bq-created-at",
];
/** Properties that the service adds in the sub-queue. They are dropped from a redriven message. */
const DEAD_LETTER_PROPERTIES: readonly string[] = [
  "DeadLetterReason",
  "DeadLetterErrorDescription",
];
/** Maximum length of a message id, a session id or a partition key, in characters. */
const MAX_ID_LENGTH = 128;
const MAX_REASON_LENGTH = 4_096;
/** The latest time that the service can store: the end of the year 9999. */
const MAX_TIME_MS = 253_402_300_799_000;

/** Describes where an outgoing message goes, and which received message it is derived from. */
export interface PublishTarget {
  readonly queue: string;
  readonly sessions: boolean;
  readonly context: Pick<TransportContext, "clock" | "bytes">;
  /** The received message's metadata if it is being republished, as a dead letter or redrive. */
  readonly original?: Metadata | undefined;
}

/**
 * Builds the native message. Its body is a copy of the envelope's bytes, envelope fields fill the
 * native properties, and a delay becomes the scheduled enqueue time. Contract: A1, A2, A3, A5.
 *
 * @returns The message, or an error if the service cannot store its key or its delay.
 */
export function toNative(outgoing: Outgoing, target: PublishTarget): NativeMessage | Error {
  try {
    return buildNativeMessage(outgoing, target);
  } catch (error) {
    return asError(error);
  }
}

function buildNativeMessage(outgoing: Outgoing, baseTarget: PublishTarget): NativeMessage {
  // A message that is imported from an export brings the native metadata that was saved with it.
  const exportedMetadata = outgoing.native as Metadata | undefined;
  const target = exportedMetadata === undefined
    ? baseTarget
    : { ...baseTarget, original: exportedMetadata };
  const { original } = target;
  // A verbatim (unchanged) copy reuses the original's metadata instead of the envelope's fields.
  const verbatimSource = outgoing.verbatim ? original : undefined;
  const projection = verbatimSource ? null : projectionOf(outgoing.body, outgoing.canonical);
  const key = chooseKey(outgoing, target);
  // A key doubles as the session id, because the sender cannot know whether a topic has a
  // subscription with sessions, and an entity without sessions ignores the id. An imported message
  // gets a session id only if it had one, or if the queue uses sessions.
  const needsSessionId = target.sessions || original?.sessionId !== undefined ||
    (outgoing.key != null && exportedMetadata === undefined);
  return {
    body: new Uint8Array(outgoing.body),
    messageId: chooseMessageId(outgoing, projection, target),
    subject: verbatimSource ? verbatimSource.subject : projection?.urn,
    correlationId: verbatimSource ? verbatimSource.correlationId : projection?.traceId ?? undefined,
    contentType: verbatimSource ? verbatimSource.contentType : "application/json",
    sessionId: needsSessionId ? key : undefined,
    partitionKey: key,
    to: original?.to,
    replyTo: original?.replyTo,
    replyToSessionId: original?.replyToSessionId,
    scheduledEnqueueTimeUtc: toEnqueueTime(outgoing, target),
    applicationProperties: verbatimSource
      ? verbatimSource.applicationProperties ?? {}
      : buildApplicationProperties(outgoing, projection, original),
  };
}

/**
 * Duplicate detection drops a message whose id it has seen, so only the first publish uses
 * `meta.id`. `writeIdOf` gives a dead letter and its redrive an id derived from `meta.id`. A stored
 * delayed message may bring its own. Otherwise, or if it is too long, the id is random.
 * Contract: A4.
 */
function chooseMessageId(
  outgoing: Outgoing,
  projection: Projection | null,
  target: PublishTarget,
): string {
  const id = writeIdOf(target.queue, outgoing, projection?.messageId ?? "") ?? "";
  return id !== "" && id.length <= MAX_ID_LENGTH ? id : toBase64Text(target.context.bytes(18));
}

/**
 * Returns the session id or partition key. A message without a key inherits the original's key.
 * Failing that, it uses the queue's name if the queue requires a session id.
 */
function chooseKey({ key, recordOf }: Outgoing, target: PublishTarget): string | undefined {
  const { queue, sessions, original } = target;
  const fallbackKey = original?.sessionId ?? original?.partitionKey ??
    (sessions ? queue.slice(0, MAX_ID_LENGTH) : undefined);
  if (key === undefined || key === null) return fallbackKey;
  const keyString = typeof key === "string" ? key : new TextDecoder().decode(key);
  if (keyString !== "" && keyString.length <= MAX_ID_LENGTH) return keyString;
  // `recordOf` is set for a dead letter. Its key may come from a message that was pushed to a
  // webhook, and so be invalid on Service Bus. The dead letter must still be sent.
  if (recordOf !== undefined) return fallbackKey;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': the key has ${keyString.length} characters, limit 1 to ${MAX_ID_LENGTH}`,
  );
}

function toEnqueueTime(
  { delayMs = 0 }: Outgoing,
  { queue, context }: PublishTarget,
): Date | undefined {
  if (delayMs <= 0) return undefined;
  const dueMs = Math.ceil(context.clock.now() + delayMs);
  if (dueMs <= MAX_TIME_MS) return new Date(dueMs);
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': delay ${delayMs} ms ends too late, limit the year 9999`,
  );
}

function buildApplicationProperties(
  outgoing: Outgoing,
  projection: Projection | null,
  original: Metadata | undefined,
): Record<string, unknown> {
  const properties: Record<string, unknown> = Object.create(null);
  const originalProperties = original?.applicationProperties ?? {};
  // Binary properties are not exposed as headers, so carry them over from the original.
  for (const [name, value] of Object.entries(originalProperties)) {
    if (isBytes(value) && !ENVELOPE_PROPERTIES.includes(name)) properties[name] = value;
  }
  for (const [name, value] of Object.entries(outgoingHeaders(outgoing) ?? NO_HEADERS)) {
    // A contract property overrides a header with the same name. Contract: C304, G6.
    if (ENVELOPE_PROPERTIES.includes(name) || DEAD_LETTER_PROPERTIES.includes(name)) continue;
    // Headers are strings, but subscription filters compare types. So if a header is unchanged,
    // keep the original value, which may be a number.
    properties[name] = toHeaderValue(originalProperties[name]) === value
      ? originalProperties[name]
      : value;
  }
  if (projection === null) return properties;
  const { schemaVersion, lang, createdAtMs } = projection;
  if (schemaVersion === 1) properties[SCHEMA_VERSION_PROPERTY] = 1;
  if (lang !== "") properties["bq-source-lang"] = lang;
  if (Number.isSafeInteger(createdAtMs)) properties["bq-created-at"] = createdAtMs;
  return properties;
}

/** Converts the service's 1-based `DeliveryCount` to the worker's attempt count. Contract: A11. */
export function serviceBusCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 1);
}

/**
 * Converts a received message to a delivery, with its delivery count and the schema version from
 * its properties. Contract: A11, A12.
 *
 * @param maxDeliveryCount The entity's `MaxDeliveryCount`, or 0 if none applies. If the message is
 *   already past it, the value must be wrong, and `deliveriesLeft` is omitted.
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
    body: bodyToBytes(message),
    headers: extractHeaders(message),
    ...(typeof key === "string" && { key }),
    schemaVersion: message.applicationProperties?.[SCHEMA_VERSION_PROPERTY],
    // The JavaScript SDK returns the AMQP header field, which is `DeliveryCount` - 1.
    counting: serviceBusCounting((message.deliveryCount ?? 0) + 1),
    // Sets `isCopy` and `crashes` if the transport republished this message in order to requeue it.
    ...readMark(message.applicationProperties?.[SUSPECT_MARK]),
    ...(deliveriesLeft >= 0 && { deliveriesLeft }),
    leaseUntilMs,
  };
}

/** Returns a message's native metadata and, if the service dead-lettered the message, the cause. */
export function originalOf(queue: string, message: ReceivedMessage): Original {
  const { deadLetterReason, deadLetterErrorDescription, deadLetterSource } = message;
  const { subject, correlationId, contentType, sessionId, partitionKey } = message;
  const { to, replyTo, replyToSessionId, applicationProperties = {} } = message;
  // The entity in which the message failed: the sub-queue's parent, or the one that forwarded it.
  const sourceEntity = isSubQueue(queue)
    ? queue.slice(0, queue.lastIndexOf("/"))
    : deadLetterSource ?? "";
  const reason = deadLetterReason ?? "";
  const cause = {
    reason,
    error: deadLetterErrorDescription || `Service Bus dead-lettered it${reason && `: ${reason}`}`,
    // A redrive cannot publish to a subscription, so "" tells it to use the envelope's queue.
    queue: acceptsPublishes(sourceEntity) ? sourceEntity : "",
  };
  return {
    cause: reason !== "" || sourceEntity !== "" ? cause : undefined,
    native: (): Metadata => ({
      ...{ subject, correlationId, contentType, sessionId, partitionKey },
      ...{ to, replyTo, replyToSessionId, applicationProperties },
    }),
  };
}

/** Returns an AMQP body as bytes: binary data as it is, a string as UTF-8, and the rest as JSON. */
function bodyToBytes({ body }: ReceivedMessage): Uint8Array {
  if (isBytes(body)) return new Uint8Array(body.buffer, body.byteOffset, body.length);
  if (Array.isArray(body) && body.every(isBytes)) {
    return Uint8Array.from(body.flatMap((section) => [...section]));
  }
  if (body === undefined || body === null) return new Uint8Array();
  return new TextEncoder().encode(typeof body === "string" ? body : JSON.stringify(body));
}

/** Returns the application properties as headers, except those that this library sets itself. */
function extractHeaders({ applicationProperties = {} }: ReceivedMessage): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name of Object.keys(applicationProperties)) {
    const value = ENVELOPE_PROPERTIES.includes(name) || name === SUSPECT_MARK
      ? ""
      : toHeaderValue(applicationProperties[name]);
    if (name !== "" && value !== "") {
      headers ??= Object.create(null) as Record<string, string>;
      headers[name] = value;
    }
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/** Formats a property as a header value. Returns "" if it has no text form, as for binary data. */
function toHeaderValue(value: unknown): string {
  if (value instanceof Date) return value.toJSON() ?? "";
  return ["string", "number", "boolean"].includes(typeof value) ? String(value) : "";
}

/**
 * Returns true if a peeked message is due for delivery. A message can still have the state
 * `scheduled` after its delay has elapsed, so the time decides.
 */
export function isReady(message: ReceivedMessage, nowMs: number): boolean {
  const { state, scheduledEnqueueTimeUtc } = message;
  return state === "scheduled" ? Number(scheduledEnqueueTimeUtc) <= nowMs : state === "active";
}

/** Returns the 64-bit sequence number. Its upper 16 bits identify the partition. */
export function sequenceOf(message: ReceivedMessage): bigint {
  return BigInt(message.sequenceNumber.toString());
}

/** Returns the partition of a sequence number, or 0 if the entity is not partitioned. */
export function partitionOf(sequence: bigint): bigint {
  return sequence >> 48n;
}

/** Returns the SDK's dead-letter options, truncated to the service's limit. Contract: A15. */
export function deadLetterOptions(reason: string, description: string = ""): object {
  const truncate = (text: string): string => text.slice(0, MAX_REASON_LENGTH).toWellFormed();
  return { deadLetterReason: truncate(reason), deadLetterErrorDescription: truncate(description) };
}
