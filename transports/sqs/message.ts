/**
 * Converts between the contract's messages and SQS messages, with pure functions.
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

/** A message to publish, with the facts that only this transport knows. */
export interface SqsOutgoing {
  readonly outgoing: Outgoing;
  /** The native message of `outgoing.from`. */
  readonly native?: ReceivedMessage | undefined;
  /** The account of the queue on which Lambda has received `outgoing.from`. */
  readonly account?: string | undefined;
  /** The X-Ray trace header of the message. SQS prefers it to the header that the SDK puts on the request. */
  readonly traceHeader?: string;
}

/** Maximum number of attributes. Contract: S9. */
export const MAX_ATTRIBUTES = 10;
const SCHEMA_VERSION = "bq-schema-version";
/** The system attribute in which SQS names the queue that its RedrivePolicy has moved a message from. */
export const SOURCE_ARN = "DeadLetterQueueSourceArn";
/** A copy has no system attribute, so it names that queue here. */
export const SOURCE = "bq-dead-letter-source";
/** Above this size, in bytes, the further attribute could take a copy past the usual limit of 256 KiB. */
const MAX_MARKED_BYTES = 262_000;

/** The contract's attributes. They are never foreign headers. Contract: S1, S2. */
const CONTRACT: ReadonlySet<string> = new Set([
  "bq-job",
  "bq-trace-id",
  "bq-message-id",
  SCHEMA_VERSION,
  "bq-source-lang",
  "bq-created-at",
  "bq-attempts",
  SOURCE,
]);

/** A valid attribute name. */
const NAME = /^(?!__proto__$|AWS\.|Amazon\.)[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$/i;
const MAX_NAME = 256;

/** Characters that XML 1.0 and SQS forbid. */
// deno-lint-ignore no-control-regex
const ILLEGAL = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]|\p{Surrogate}/u;

const utf8 = new TextEncoder();
const strict = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/**
 * Decodes a body into text that SQS accepts.
 *
 * @param queue The target queue, for the error.
 * @param body The body.
 * @throws {BabelQueueError} `publish_failed`, for an empty body, invalid UTF-8 or a forbidden character.
 */
export function textOf(queue: string, body: Uint8Array): string {
  const refuse = (why: string): never => {
    throw new BabelQueueError("publish_failed", `Cannot publish to '${queue}': ${why}`);
  };
  if (body.length === 0) refuse("the body is empty");
  let text = "";
  try {
    text = strict.decode(body);
  } catch {
    refuse("the body is not UTF-8, and SQS takes only text");
  }
  const illegal = ILLEGAL.exec(text);
  if (illegal !== null) {
    const code = illegal[0].codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0");
    refuse(
      `character ${illegal.index} of the body is U+${code}, which SQS refuses; escape or remove it`,
    );
  }
  return text;
}

/**
 * Escapes U+FFFE and U+FFFF in a record. JSON allows them in a string, such as the text of an error, and
 * SQS does not. JSON itself escapes the other characters that SQS forbids.
 */
export function escapedRecord(record: Uint8Array): Uint8Array {
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(record);
  const escaped = text.replace(/[\ufffe\uffff]/g, unicodeEscape);
  return escaped === text ? record : utf8.encode(escaped);
}

/** The attributes of a message, and the dropped headers. */
export interface MadeAttributes {
  readonly attributes: Readonly<Record<string, Attribute>>;
  /** The names of the headers that do not fit. */
  readonly droppedHeaders: readonly string[];
}

/**
 * Makes the attributes: the contract's first, then foreign ones in sorted order, up to ten in all. A
 * verbatim message keeps its own as they came. Contract: S1, S9, G25.
 *
 * @param outgoing The message.
 * @param projection The fields of its body.
 * @param native The native message of `outgoing.from`.
 */
export function attributesOf(
  outgoing: Outgoing,
  projection: Projection | null,
  native: ReceivedMessage | undefined,
): MadeAttributes {
  const whole = outgoing.verbatim && (outgoing.native ?? outgoing.from?.original?.native());
  if (whole) return { attributes: whole as MadeAttributes["attributes"], droppedHeaders: [] };
  const came = native?.MessageAttributes ?? {};
  const headers = outgoingHeaders(outgoing) ?? NO_HEADERS;
  const attributes: Record<string, Attribute> = {};
  if (outgoing.verbatim && native !== undefined) {
    for (const name of Object.keys(came)) {
      if (CONTRACT.has(name)) put(attributes, name, came[name]!);
    }
  } else if (projection !== null) {
    contractAttributes(projection, attributes);
  }
  const foreign = new Map<string, Attribute>();
  for (const name of Object.keys(headers)) {
    const value = headers[name]!;
    if (CONTRACT.has(name)) continue;
    // An unchanged attribute keeps its type.
    const own = Object.hasOwn(came, name) ? came[name]! : undefined;
    foreign.set(name, own?.StringValue === value ? own : string(value));
  }
  // Binary attributes are no headers, but a copy keeps them.
  for (const [name, attribute] of Object.entries(came)) {
    if (!CONTRACT.has(name) && attribute.BinaryValue !== undefined) foreign.set(name, attribute);
  }
  const droppedHeaders: string[] = [];
  // The marker comes first: a replay without it would run its effects again.
  const rank = (name: string): string => name === HEADER_REPLAY_BYPASS ? "" : name;
  for (const name of [...foreign.keys()].sort((a, b) => rank(a) < rank(b) ? -1 : 1)) {
    const attribute = foreign.get(name)!;
    const room = Object.keys(attributes).length < MAX_ATTRIBUTES;
    if (room && isAttribute(name, attribute)) put(attributes, name, attribute);
    else droppedHeaders.push(name);
  }
  return { attributes, droppedHeaders };
}

function contractAttributes(projection: Projection, into: Record<string, Attribute>): void {
  const { urn, traceId, messageId, schemaVersion, lang, createdAtMs } = projection;
  const slots: readonly (readonly [string, Attribute | null])[] = [
    ["bq-job", string(urn)],
    ["bq-trace-id", traceId === null ? null : string(traceId)],
    ["bq-message-id", string(messageId)],
    // A body of another version is poison, and not gated.
    [SCHEMA_VERSION, schemaVersion === 1 ? number(schemaVersion) : null],
    ["bq-source-lang", string(lang)],
    ["bq-created-at", createdAtMs === null ? null : number(createdAtMs)],
  ];
  for (const [name, attribute] of slots) {
    if (attribute !== null && isAttribute(name, attribute)) into[name] = attribute;
  }
}

function put(into: Record<string, Attribute>, name: string, attribute: Attribute): void {
  const { DataType = "String", StringValue, BinaryValue } = attribute;
  into[name] = StringValue === undefined ? { DataType, BinaryValue } : { DataType, StringValue };
}

function isAttribute(name: string, { StringValue, BinaryValue }: Attribute): boolean {
  if (name.length > MAX_NAME || !NAME.test(name)) return false;
  if (StringValue === undefined) return BinaryValue !== undefined && BinaryValue.length > 0;
  return StringValue !== "" && !ILLEGAL.test(StringValue);
}

const string = (value: string): Attribute => ({ DataType: "String", StringValue: value });
const number = (value: number): Attribute => ({ DataType: "Number", StringValue: String(value) });

/**
 * Returns the size of a message as SQS counts it: body, and name, type and value of every attribute.
 *
 * @param body The body.
 * @param attributes The attributes.
 */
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

/** Returns the outcome of a message of this size, which is above the limit. */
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
 * Converts a received message. Contract: S11, S27.
 *
 * @param queue The queue it came from.
 * @param message The message.
 * @param leaseUntilMs The end of its visibility timeout, in Unix milliseconds.
 * @param maxReceiveCount The limit of the RedrivePolicy, where it is known.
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
    headers: foreignHeaders(MessageAttributes),
    ...(key === undefined ? {} : { key }),
    ...(version === undefined ? {} : { schemaVersion: version }),
    counting,
    ...readMark(MessageAttributes[SUSPECT_MARK]?.StringValue),
    ...(maxReceiveCount !== undefined &&
      { deliveriesLeft: Math.max(0, maxReceiveCount - 1 - (counting.floor ?? 0)) }),
    leaseUntilMs,
  };
}

/** Returns what SQS stores beside the body of a message. */
export function originalOf(message: ReceivedMessage, body: Uint8Array): Original {
  const { Attributes = {}, MessageAttributes = {} } = message;
  const queue = Attributes[SOURCE_ARN]?.split(":").at(-1) || MessageAttributes[SOURCE]?.StringValue;
  const error = "SQS dead-lettered it: it reached the maxReceiveCount of its queue";
  return {
    cause: queue ? { reason: "maxReceiveCount", error, queue } : undefined,
    native() {
      const attributes: Record<string, Attribute> = {};
      for (const [name, one] of Object.entries(MessageAttributes)) put(attributes, name, one);
      const hasRoom = SOURCE in attributes || (Object.keys(attributes).length < MAX_ATTRIBUTES &&
        sizeOfMessage(body, attributes) <= MAX_MARKED_BYTES);
      if (queue && hasRoom) attributes[SOURCE] = string(queue);
      return attributes;
    },
  };
}

function foreignHeaders(attributes: Readonly<Record<string, Attribute>>): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name of Object.keys(attributes)) {
    const { StringValue: value } = attributes[name]!;
    if (value === undefined || value === "" || CONTRACT.has(name) || name === SUSPECT_MARK) {
      continue;
    }
    (headers ??= Object.create(null) as Record<string, string>)[name] = value;
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/**
 * Reads an SQS `ApproximateReceiveCount`, which counts this delivery too. Contract: S11, S13.
 *
 * @param receiveCount The attribute as it came.
 * @returns The count of earlier deliveries as a floor; nothing when it is not a decimal integer.
 */
export function sqsCounting(receiveCount: unknown): Counting {
  return nativeCounting(receiveCount, 1);
}
