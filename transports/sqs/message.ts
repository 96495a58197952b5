/**
 * Pure functions that convert between this library's messages and SQS messages.
 *
 * The JSON envelope is the SQS body. The BabelQueue wire contract repeats some of its fields (the
 * _projection_) as _contract attributes_, and the remaining attributes carry the user's headers.
 * A _verbatim_ message is a copy that reuses its original's attributes instead of deriving them.
 *
 * @module
 */

import {
  BabelQueueError,
  type Counting,
  type Delivery,
  HEADER_REPLAY_BYPASS,
  type HeaderCarrier,
  nativeCounting,
  NO_HEADERS,
  type Original,
  type Outgoing,
  outgoingHeaders,
  type Projection,
  type PublishOutcome,
  readMark,
  SUSPECT_MARK,
  tooLargeOutcome,
  unicodeEscape,
} from "@bq/core/transport";
import type { Attribute, ReceivedMessage } from "./client.ts";

/** A message to publish, with its SQS-specific details. */
export interface SqsOutgoing {
  readonly outgoing: Outgoing;
  /** The SQS message behind `outgoing.from`, the delivery that this message derives from. */
  readonly native?: ReceivedMessage | undefined;
  /** The account that owns the source queue, if `outgoing.from` was received through Lambda. */
  readonly account?: string | undefined;
  /** The X-Ray trace header. SQS prefers it to the one that the SDK puts on the request. */
  readonly traceHeader?: string;
}

/** SQS allows this many attributes on a message. Contract: S9. */
export const MAX_ATTRIBUTES = 10;
const SCHEMA_VERSION = "bq-schema-version";
/** The system attribute that names the source queue of a message that a RedrivePolicy moved. */
export const SOURCE_ARN = "DeadLetterQueueSourceArn";
/** A copy loses the `SOURCE_ARN` system attribute, so it names its source queue in this one. */
export const SOURCE = "bq-dead-letter-source";
/** Above this size, adding the `SOURCE` attribute could exceed the usual limit of 256 KiB. */
const MAX_BYTES_TO_ADD_SOURCE = 262_000;

/** The contract attributes and other names that are never user headers. Contract: S1, S2. */
const RESERVED_NAMES: ReadonlySet<string> = new Set([
  "bq-job",
  "bq-trace-id",
  "bq-message-id",
  SCHEMA_VERSION,
  "bq-source-lang",
  "bq-created-at",
  "bq-attempts",
  SOURCE,
]);

const VALID_NAME = /^(?!__proto__$|AWS\.|Amazon\.)[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$/i;
const MAX_NAME_LENGTH = 256;

/** Characters that XML 1.0 and SQS forbid. */
// deno-lint-ignore no-control-regex
const ILLEGAL_CHARACTER = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]|\p{Surrogate}/u;

const utf8 = new TextEncoder();
const strictDecoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/**
 * Decodes a body into text that SQS accepts.
 *
 * @param queue The target queue, for the error message.
 * @throws {BabelQueueError} `publish_failed` for an empty body, invalid UTF-8 or a forbidden
 *   character.
 */
export function textOf(queue: string, body: Uint8Array): string {
  const refuse = (why: string): never => {
    throw new BabelQueueError("publish_failed", `Cannot publish to '${queue}': ${why}`);
  };
  if (body.length === 0) refuse("the body is empty");
  let text = "";
  try {
    text = strictDecoder.decode(body);
  } catch {
    refuse("the body is not UTF-8, and SQS takes only text");
  }
  const illegal = ILLEGAL_CHARACTER.exec(text);
  if (illegal !== null) {
    const code = illegal[0].codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0");
    refuse(
      `character ${illegal.index} of the body is U+${code}, which SQS refuses; escape or remove it`,
    );
  }
  return text;
}

/**
 * Escapes U+FFFE and U+FFFF in the body of a dead letter. JSON allows them in a string, such as an
 * error message, but SQS does not. JSON already escapes the other characters that SQS forbids.
 */
export function escapedRecord(record: Uint8Array): Uint8Array {
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(record);
  const escaped = text.replace(/[\ufffe\uffff]/g, unicodeEscape);
  return escaped === text ? record : utf8.encode(escaped);
}

/** The result of {@linkcode attributesOf}. */
export interface MadeAttributes {
  readonly attributes: Readonly<Record<string, Attribute>>;
  /** The names of the headers that did not fit, or are not valid as attributes. */
  readonly droppedHeaders: readonly string[];
}

/**
 * Builds a message's attributes: first the contract attributes, then the user's headers in sorted
 * order, up to ten in all. A verbatim message keeps the attributes that it was received with.
 * Contract: S1, S9, G25.
 *
 * @param native The SQS message behind `outgoing.from`, if any.
 */
export function attributesOf(
  outgoing: Outgoing,
  projection: Projection | null,
  native: ReceivedMessage | undefined,
): MadeAttributes {
  // If a tool has read or exported the original, its complete attributes are available.
  const originalAttributes = outgoing.verbatim &&
    (outgoing.native ?? outgoing.from?.original?.native());
  if (originalAttributes) {
    return { attributes: originalAttributes as MadeAttributes["attributes"], droppedHeaders: [] };
  }
  const received = native?.MessageAttributes ?? {};
  const headers = outgoingHeaders(outgoing) ?? NO_HEADERS;
  const attributes: Record<string, Attribute> = {};
  if (outgoing.verbatim && native !== undefined) {
    for (const name of Object.keys(received)) {
      if (RESERVED_NAMES.has(name)) setAttribute(attributes, name, received[name]!);
    }
  } else if (projection !== null) {
    addContractAttributes(projection, attributes);
  }
  const userAttributes = new Map<string, Attribute>();
  for (const name of Object.keys(headers)) {
    const value = headers[name]!;
    if (RESERVED_NAMES.has(name)) continue;
    // If the header is unchanged, reuse the received attribute so that it keeps its data type.
    const previous = Object.hasOwn(received, name) ? received[name]! : undefined;
    userAttributes.set(name, previous?.StringValue === value ? previous : stringAttribute(value));
  }
  // Binary attributes are not exposed as headers, but a copy keeps them.
  for (const [name, attribute] of Object.entries(received)) {
    if (!RESERVED_NAMES.has(name) && attribute.BinaryValue !== undefined) {
      userAttributes.set(name, attribute);
    }
  }
  const droppedHeaders: string[] = [];
  // The replay marker sorts first. If it were dropped, a replay would repeat its side effects.
  const sortKey = (name: string): string => name === HEADER_REPLAY_BYPASS ? "" : name;
  for (const name of [...userAttributes.keys()].sort((a, b) => sortKey(a) < sortKey(b) ? -1 : 1)) {
    const attribute = userAttributes.get(name)!;
    const hasRoom = Object.keys(attributes).length < MAX_ATTRIBUTES;
    if (hasRoom && isValidAttribute(name, attribute)) setAttribute(attributes, name, attribute);
    else droppedHeaders.push(name);
  }
  return { attributes, droppedHeaders };
}

function addContractAttributes(projection: Projection, into: Record<string, Attribute>): void {
  const { urn, traceId, messageId, schemaVersion, lang, createdAtMs } = projection;
  const candidates: readonly (readonly [string, Attribute | null])[] = [
    ["bq-job", stringAttribute(urn)],
    ["bq-trace-id", traceId === null ? null : stringAttribute(traceId)],
    ["bq-message-id", stringAttribute(messageId)],
    // Any other version is left out, so that a worker treats the body as poison (invalid) instead
    // of rejecting it by this attribute as an unsupported version.
    [SCHEMA_VERSION, schemaVersion === 1 ? numberAttribute(schemaVersion) : null],
    ["bq-source-lang", stringAttribute(lang)],
    ["bq-created-at", createdAtMs === null ? null : numberAttribute(createdAtMs)],
  ];
  for (const [name, attribute] of candidates) {
    if (attribute !== null && isValidAttribute(name, attribute)) into[name] = attribute;
  }
}

function setAttribute(into: Record<string, Attribute>, name: string, attribute: Attribute): void {
  const { DataType = "String", StringValue, BinaryValue } = attribute;
  into[name] = StringValue === undefined ? { DataType, BinaryValue } : { DataType, StringValue };
}

function isValidAttribute(name: string, { StringValue, BinaryValue }: Attribute): boolean {
  if (name.length > MAX_NAME_LENGTH || !VALID_NAME.test(name)) return false;
  if (StringValue === undefined) return BinaryValue !== undefined && BinaryValue.length > 0;
  return StringValue !== "" && !ILLEGAL_CHARACTER.test(StringValue);
}

const stringAttribute = (value: string): Attribute => ({ DataType: "String", StringValue: value });
const numberAttribute = (value: number): Attribute => ({
  DataType: "Number",
  StringValue: String(value),
});

/** Returns the size as SQS counts it: the body plus each attribute's name, type and value. */
export function sizeOfMessage(
  body: Uint8Array,
  attributes: Readonly<Record<string, Attribute>>,
): number {
  let size = body.length;
  for (const [name, { DataType = "", StringValue, BinaryValue }] of Object.entries(attributes)) {
    size += name.length + DataType.length +
      (StringValue === undefined ? BinaryValue?.length ?? 0 : utf8Length(StringValue));
  }
  return size;
}

/** Returns the publish outcome for a message that exceeds the size limit. */
export function oversizedOutcome(queue: string, bytes: number, limit: number): PublishOutcome {
  return tooLargeOutcome(
    `publish to '${queue}'`,
    `message and attributes take ${bytes} bytes, limit ${limit}; ` +
      "store large data in S3 and publish its address",
  );
}

function utf8Length(text: string): number {
  return utf8.encode(text).length;
}

/**
 * Converts a received message to a delivery. Its receive count gives a lower bound on the number of
 * earlier attempts, and `bq-schema-version` is read only if it is text. Contract: S11, S27.
 *
 * @param leaseUntilMs When the visibility timeout expires, as a Unix time.
 * @param maxReceiveCount The limit in the queue's RedrivePolicy, if known.
 */
export function toDelivery(
  queue: string,
  message: ReceivedMessage,
  leaseUntilMs: number,
  maxReceiveCount?: number,
): Delivery {
  const { Body = "", Attributes = {}, MessageAttributes = {} } = message;
  const version = Object.hasOwn(MessageAttributes, SCHEMA_VERSION)
    ? MessageAttributes[SCHEMA_VERSION]!.StringValue
    : undefined;
  const key = Attributes["MessageGroupId"];
  const counting = sqsCounting(Attributes["ApproximateReceiveCount"]);
  return {
    queue,
    body: utf8.encode(Body),
    headers: readUserHeaders(MessageAttributes),
    ...(key === undefined ? {} : { key }),
    ...(version === undefined ? {} : { schemaVersion: version }),
    counting,
    ...readMark(MessageAttributes[SUSPECT_MARK]?.StringValue),
    // `counting.floor` is the number of earlier receives, and the 1 is this receive.
    ...(maxReceiveCount !== undefined &&
      { deliveriesLeft: Math.max(0, maxReceiveCount - 1 - (counting.floor ?? 0)) }),
    leaseUntilMs,
  };
}

/**
 * Returns a message's native metadata, for tools such as a redrive: its source queue if SQS has
 * dead-lettered it, and the attributes for a verbatim copy.
 */
export function originalOf(message: ReceivedMessage, body: Uint8Array): Original {
  const { Attributes = {}, MessageAttributes = {} } = message;
  const queue = Attributes[SOURCE_ARN]?.split(":").at(-1) || MessageAttributes[SOURCE]?.StringValue;
  const error = "SQS dead-lettered it: it reached the maxReceiveCount of its queue";
  return {
    cause: queue ? { reason: "maxReceiveCount", error, queue } : undefined,
    native() {
      const attributes: Record<string, Attribute> = {};
      for (const [name, attribute] of Object.entries(MessageAttributes)) {
        setAttribute(attributes, name, attribute);
      }
      const hasRoom = SOURCE in attributes || (Object.keys(attributes).length < MAX_ATTRIBUTES &&
        sizeOfMessage(body, attributes) <= MAX_BYTES_TO_ADD_SOURCE);
      if (queue && hasRoom) attributes[SOURCE] = stringAttribute(queue);
      return attributes;
    },
  };
}

function readUserHeaders(attributes: Readonly<Record<string, Attribute>>): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name of Object.keys(attributes)) {
    const { StringValue: value } = attributes[name]!;
    if (value === undefined || value === "" || RESERVED_NAMES.has(name) || name === SUSPECT_MARK) {
      continue;
    }
    (headers ??= Object.create(null) as Record<string, string>)[name] = value;
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/**
 * Converts `ApproximateReceiveCount`, which includes this delivery, to `floor`: the number of
 * earlier deliveries. `floor` is absent if there were none, or if the count is not a decimal
 * integer. Contract: S11, S13.
 */
export function sqsCounting(receiveCount: unknown): Counting {
  return nativeCounting(receiveCount, 1);
}
