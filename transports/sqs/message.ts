/**
 * Pure functions that convert between this library's messages and SQS messages.
 *
 * The SQS body is a JSON envelope. The BabelQueue wire contract repeats some envelope fields (the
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
import { isTraceHeader } from "./publishing/trace_headers.ts";

/** A message to publish, with its SQS-specific details. */
export interface SqsOutgoing {
  readonly outgoing: Outgoing;
  /** The received SQS message of `outgoing.from`, the delivery that this message derives from. */
  readonly native?: ReceivedMessage | undefined;
  /** The account that owns the source queue, if `outgoing.from` was received through Lambda. */
  readonly account?: string | undefined;
  /** The X-Ray trace header. SQS prefers it to the one that the SDK puts on the request. */
  readonly traceHeader?: string;
}

/** SQS allows this many attributes on a message. Contract: S9. */
export const MAX_ATTRIBUTES = 10;
/** The attributes that are left after the six contract attributes. */
const MAX_HEADERS = 4;
const SCHEMA_VERSION_ATTRIBUTE = "bq-schema-version";
/** The system attribute that names the source queue of a message that a RedrivePolicy moved. */
export const SOURCE_ARN = "DeadLetterQueueSourceArn";
/** A copy cannot keep `SOURCE_ARN`, so it names its source queue in this message attribute. */
export const SOURCE_QUEUE_ATTRIBUTE = "bq-dead-letter-source";
/** Above this size, adding the `SOURCE_QUEUE_ATTRIBUTE` attribute could exceed the usual limit of 256 KiB. */
const MAX_BYTES_TO_ADD_SOURCE = 262_000;

/** The contract attributes and other names that are never user headers. Contract: S1, S2. */
const RESERVED_NAMES: ReadonlySet<string> = new Set([
  "bq-job",
  "bq-trace-id",
  "bq-message-id",
  SCHEMA_VERSION_ATTRIBUTE,
  "bq-source-lang",
  "bq-created-at",
  "bq-attempts",
  SOURCE_QUEUE_ATTRIBUTE,
]);

const VALID_ATTRIBUTE_NAME = /^(?!__proto__$|AWS\.|Amazon\.)[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$/i;
const MAX_ATTRIBUTE_NAME_LENGTH = 256;

/** Characters that XML 1.0 and SQS forbid. */
// deno-lint-ignore no-control-regex
const ILLEGAL_CHARACTER = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]|\p{Surrogate}/u;

const utf8Encoder = new TextEncoder();
const strictDecoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/**
 * Decodes a body into text that SQS accepts.
 *
 * @param queue The target queue, for the error message.
 * @throws {BabelQueueError} `publish_failed` for an empty body, invalid UTF-8 or a forbidden
 *   character.
 */
export function decodeBody(queue: string, body: Uint8Array): string {
  const refuse = (reason: string): never => {
    throw new BabelQueueError("publish_failed", `Cannot publish to '${queue}': ${reason}`);
  };
  if (body.length === 0) refuse("the body is empty");
  let text = "";
  try {
    text = strictDecoder.decode(body);
  } catch {
    refuse("the body is not UTF-8, and SQS takes only text");
  }
  const match = ILLEGAL_CHARACTER.exec(text);
  if (match !== null) {
    const hex = match[0].codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0");
    refuse(
      `character ${match.index} of the body is U+${hex}, which SQS refuses; escape or remove it`,
    );
  }
  return text;
}

/**
 * Escapes U+FFFE and U+FFFF in a JSON body. JSON allows them in a string, and text from a PDF often
 * has them, but SQS does not. JSON already escapes the other characters that SQS forbids.
 */
export function escapeNoncharacters(json: Uint8Array): Uint8Array {
  // In UTF-8, both characters begin with this byte. Most bodies do not have it.
  if (!json.includes(0xef)) return json;
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(json);
  const escaped = text.replace(/[\ufffe\uffff]/g, unicodeEscape);
  return escaped === text ? json : utf8Encoder.encode(escaped);
}

export interface BuiltAttributes {
  readonly attributes: Readonly<Record<string, Attribute>>;
  /** The names of the headers that did not fit, or are not valid as attributes. */
  readonly droppedHeaders: readonly string[];
}

/**
 * Builds a message's attributes: first the contract attributes, then the user's headers in sorted
 * order, with the trace headers last, up to ten in all. A verbatim message keeps the attributes that
 * it was received with. Contract: S1, S9, G25.
 *
 * @param sourceMessage The received SQS message of `outgoing.from`, if any.
 */
export function buildAttributes(
  outgoing: Outgoing,
  projection: Projection | null,
  sourceMessage: ReceivedMessage | undefined,
): BuiltAttributes {
  // A verbatim copy by a tool, such as a redrive or an import, has all the original's attributes.
  const originalAttributes = outgoing.verbatim &&
    (outgoing.native ?? outgoing.from?.original?.native());
  if (originalAttributes) {
    return { attributes: originalAttributes as BuiltAttributes["attributes"], droppedHeaders: [] };
  }
  const sourceAttributes = sourceMessage?.MessageAttributes ?? {};
  const headers = outgoingHeaders(outgoing) ?? NO_HEADERS;
  const attributes: Record<string, Attribute> = {};
  if (outgoing.verbatim && sourceMessage !== undefined) {
    for (const name of Object.keys(sourceAttributes)) {
      if (RESERVED_NAMES.has(name)) setAttribute(attributes, name, sourceAttributes[name]!);
    }
  } else if (projection !== null) {
    addContractAttributes(projection, attributes);
  }
  const userAttributes = new Map<string, Attribute>();
  for (const name of Object.keys(headers)) {
    const value = headers[name]!;
    // A contract attribute overrides a header with the same name. Contract: C304, G6.
    if (RESERVED_NAMES.has(name)) continue;
    // If the header is unchanged, reuse the received attribute so that it keeps its data type.
    const previous = Object.hasOwn(sourceAttributes, name) ? sourceAttributes[name]! : undefined;
    userAttributes.set(name, previous?.StringValue === value ? previous : stringAttribute(value));
  }
  // Binary attributes are not exposed as headers, but a copy keeps them.
  for (const [name, attribute] of Object.entries(sourceAttributes)) {
    if (!RESERVED_NAMES.has(name) && attribute.BinaryValue !== undefined) {
      userAttributes.set(name, attribute);
    }
  }
  const droppedHeaders: string[] = [];
  for (const name of [...userAttributes.keys()].sort(compareHeaderNames)) {
    const attribute = userAttributes.get(name)!;
    const hasRoom = Object.keys(attributes).length < MAX_ATTRIBUTES;
    if (hasRoom && isValidAttribute(name, attribute)) setAttribute(attributes, name, attribute);
    else droppedHeaders.push(name);
  }
  return { attributes, droppedHeaders };
}

/** Sorts headers so that the limit of ten attributes drops the least important first. */
function compareHeaderNames(a: string, b: string): number {
  return rankOf(a) - rankOf(b) || (a < b ? -1 : 1);
}

function rankOf(name: string): number {
  // Without its marker, a replayed message would repeat its side effects.
  if (name === HEADER_REPLAY_BYPASS) return 0;
  if (!isTraceHeader(name)) return 1;
  // Consumers continue the trace from `traceparent`, so it outranks the other trace headers.
  return name === "traceparent" ? 2 : 3;
}

/**
 * Throws `unsupported` if SQS cannot carry the headers of a new message. The trace headers do not
 * count, because enabling tracing must not make a publish fail.
 */
export function checkHeaders(queue: string, headers: HeaderCarrier): void {
  const problem = findHeaderProblem(headers);
  if (problem === undefined) return;
  throw new BabelQueueError("unsupported", `Cannot publish to '${queue}': ${problem}`);
}

function findHeaderProblem(headers: HeaderCarrier): string | undefined {
  const names = Object.keys(headers)
    .filter((name) => !isTraceHeader(name) && !RESERVED_NAMES.has(name));
  for (const name of names) {
    if (!isValidAttributeName(name)) {
      return `SQS does not allow the header name '${name}'; use at most ` +
        `${MAX_ATTRIBUTE_NAME_LENGTH} letters, digits, '_', '-' and single inner dots, and ` +
        "do not begin with 'AWS.' or 'Amazon.'";
    }
    if (ILLEGAL_CHARACTER.test(headers[name]!)) {
      return `the header '${name}' has a character that SQS refuses, such as a control ` +
        "character; remove it, or encode the value";
    }
  }
  if (names.length <= MAX_HEADERS) return undefined;
  return `SQS has room for ${MAX_HEADERS} headers, but the message has ${names.length} ` +
    `(${names.join(", ")}); move the others into 'data' or 'meta'`;
}

function addContractAttributes(projection: Projection, target: Record<string, Attribute>): void {
  const { urn, traceId, messageId, schemaVersion, lang, createdAtMs } = projection;
  const candidates: readonly (readonly [string, Attribute | null])[] = [
    ["bq-job", stringAttribute(urn)],
    ["bq-trace-id", traceId === null ? null : stringAttribute(traceId)],
    ["bq-message-id", stringAttribute(messageId)],
    // A version other than 1 is left out, so that a worker treats the body as poison (invalid)
    // instead of rejecting the message by this attribute as an unsupported version.
    [SCHEMA_VERSION_ATTRIBUTE, schemaVersion === 1 ? numberAttribute(schemaVersion) : null],
    ["bq-source-lang", stringAttribute(lang)],
    ["bq-created-at", createdAtMs === null ? null : numberAttribute(createdAtMs)],
  ];
  for (const [name, attribute] of candidates) {
    if (attribute !== null && isValidAttribute(name, attribute)) target[name] = attribute;
  }
}

function setAttribute(target: Record<string, Attribute>, name: string, attribute: Attribute): void {
  const { DataType = "String", StringValue, BinaryValue } = attribute;
  target[name] = StringValue === undefined ? { DataType, BinaryValue } : { DataType, StringValue };
}

function isValidAttributeName(name: string): boolean {
  return name.length <= MAX_ATTRIBUTE_NAME_LENGTH && VALID_ATTRIBUTE_NAME.test(name);
}

function isValidAttribute(name: string, { StringValue, BinaryValue }: Attribute): boolean {
  if (!isValidAttributeName(name)) return false;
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

export function oversizedOutcome(queue: string, bytes: number, limit: number): PublishOutcome {
  return tooLargeOutcome(
    `publish to '${queue}'`,
    `message and attributes take ${bytes} bytes, limit ${limit}; ` +
      "store large data in S3 and publish its address",
  );
}

function utf8Length(text: string): number {
  return utf8Encoder.encode(text).length;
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
  const version = Object.hasOwn(MessageAttributes, SCHEMA_VERSION_ATTRIBUTE)
    ? MessageAttributes[SCHEMA_VERSION_ATTRIBUTE]!.StringValue
    : undefined;
  const key = Attributes["MessageGroupId"];
  const counting = sqsCounting(Attributes["ApproximateReceiveCount"]);
  return {
    queue,
    body: utf8Encoder.encode(Body),
    headers: readUserHeaders(MessageAttributes),
    ...(key === undefined ? {} : { key }),
    ...(version === undefined ? {} : { schemaVersion: version }),
    counting,
    // Sets `isCopy` and `crashes` if the transport republished this message in order to requeue it.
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
  const sourceQueue = Attributes[SOURCE_ARN]?.split(":").at(-1) ||
    MessageAttributes[SOURCE_QUEUE_ATTRIBUTE]?.StringValue;
  const error = "SQS dead-lettered it: it reached the maxReceiveCount of its queue";
  return {
    cause: sourceQueue ? { reason: "maxReceiveCount", error, queue: sourceQueue } : undefined,
    native() {
      const attributes: Record<string, Attribute> = {};
      for (const [name, attribute] of Object.entries(MessageAttributes)) {
        setAttribute(attributes, name, attribute);
      }
      const hasRoom = SOURCE_QUEUE_ATTRIBUTE in attributes ||
        (Object.keys(attributes).length < MAX_ATTRIBUTES &&
          sizeOfMessage(body, attributes) <= MAX_BYTES_TO_ADD_SOURCE);
      if (sourceQueue && hasRoom) attributes[SOURCE_QUEUE_ATTRIBUTE] = stringAttribute(sourceQueue);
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
    headers ??= Object.create(null) as Record<string, string>;
    headers[name] = value;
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
