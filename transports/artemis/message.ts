/**
 * Pure functions that convert between envelopes and AMQP messages, in a layout that JMS clients
 * can read. `toMessage` serves every publish, and `toDelivery` every receive and peek.
 *
 * - _Slots_ are the AMQP fields and `bq_*` properties that repeat parts of the envelope, such as
 *   its URN (the message type). The BabelQueue wire contract, cited as `Contract:`, defines them.
 * - _Foreign_ headers and properties are the user's, as opposed to the contract's or the broker's.
 * - A _copy_ is a message that is published from a received one, its _original_, as in a retry, a
 *   dead letter or a redrive. A _verbatim_ copy keeps the original's metadata, and does not derive
 *   its slots from the body.
 * - A _timer_ is a delayed message that waits outside the broker, in the _companion store_.
 *
 * An original is read in two forms: as plain JavaScript values (`original`), and as values that
 * keep their AMQP types (`typed`). A copy uses the typed values, so that their types do not change.
 *
 * A body must be UTF-8 text or bytes, and anything else is a poison message. A publisher can set
 * `_AMQ_DUPL_ID`, but handlers do not see headers that begin with `_AMQ_`. The transport drops a
 * message's `key`, with a warning.
 *
 * @module
 */

import {
  type Counting,
  type Delivery,
  HEADER_REPLAY_BYPASS,
  type HeaderCarrier,
  nativeCounting,
  NO_HEADERS,
  type Outgoing,
  outgoingHeaders,
  type Projection,
  projectionOf,
  versionGate,
} from "@bq/core/transport";
import type { AmqpMap, AmqpMessage, AmqpOutgoing } from "./client.ts";
import type { Received, TypedParts } from "./wire/decode.ts";
import { type PlainMessage, type StringMap, tryEncode } from "./wire/encode.ts";

/** The annotation that carries the URN as `JMSType`. Contract: X1. */
const JMS_TYPE_ANNOTATION = "x-opt-jms-type";
/** The annotation that gives the JMS message class, and its value for a `BytesMessage`. */
const JMS_CLASS_ANNOTATION = "x-opt-jms-msg-type";
const JMS_BYTES_MESSAGE = 3;
/** The annotation that says when a delayed message is due, in Unix milliseconds. Contract: X5. */
const DELIVERY_TIME_ANNOTATION = "x-opt-delivery-time";
/**
 * Annotations that apply to only one delivery, so a copy drops them. If a copy kept the routing
 * type (anycast or multicast), Artemis would discard it when sent to a queue of the other type.
 */
const PER_DELIVERY_ANNOTATION = /^x-opt-(delivery-(time|delay)$|routing-type$|ORIG-|ACTUAL-EXPIRY)/;

/** The header that marks a replay, as a JMS property name, which has no hyphens. Contract: G9. */
const REPLAY_PROPERTY = "bq_replay_bypass";

const VERSION_PROPERTY = "bq_schema_version";
const DELAY_PROPERTY = "bq_delay";

/** The contract's properties that stay the same from one attempt to the next. */
const PRODUCER_PROPERTIES: ReadonlySet<string> = new Set([
  VERSION_PROPERTY,
  "bq_source_lang",
  "bq_app_id",
]);

/** All of the contract's properties. They are never exposed as headers. */
const CONTRACT_PROPERTIES: ReadonlySet<string> = new Set([
  ...PRODUCER_PROPERTIES,
  "bq_attempts",
  DELAY_PROPERTY,
]);

const DEFAULT_PRIORITY = 4;

/**
 * Both spellings of the replay header. It is written under both, because the Python SDK reads only
 * the one with hyphens. A copy never inherits it, except through its headers.
 */
const REPLAY_NAMES: ReadonlySet<string> = new Set([HEADER_REPLAY_BYPASS, REPLAY_PROPERTY]);

/** The broker's own properties. A copy that kept `_AMQ_DUPL_ID` would be dropped as a duplicate. */
const BROKER_PROPERTY = /^_{1,2}AMQ_/;

/** The annotations and properties in which the broker records why it moved a message. */
const MOVE_CAUSE = /^(x-opt-|_AMQ_)(ORIG[-_](QUEUE|ADDRESS)|ACTUAL[-_]EXPIRY)$/;

/** Overrides for the message that {@linkcode toMessage} builds, as a dead letter needs. */
export interface MessageOptions {
  /**
   * True if a copy keeps the original's expiry.
   *
   * @default {true}
   */
  readonly expires?: boolean;
  /** The value for `bq_attempts`, if the count in the body does not apply. */
  readonly attempts?: number;
  /** True if a verbatim copy keeps the broker's record of why it moved the original. */
  readonly keepsMoveCause?: boolean;
}

/**
 * Builds the AMQP message to publish. A copy inherits the original's foreign headers, its
 * `subject`, and the fields that the contract does not cover: group, priority, expiry and
 * reply-to. It also keeps the producer's values in the slots, which a queue's filter may read.
 * Contract: X1, X3, X5, G9a, G50.
 *
 * @param nowMs The current Unix time, from which a delay is counted.
 * @param received The original, if the message is a copy.
 * @returns The message, or in the common case its encoded bytes.
 */
export function toMessage(
  outgoing: Outgoing,
  nowMs: number,
  received?: Pick<Received, "message" | "typed">,
  { expires = true, attempts, keepsMoveCause = false }: MessageOptions = {},
): AmqpOutgoing {
  const { body, canonical, delayMs = 0, verbatim, timer } = outgoing;
  const isDelayed = delayMs > 0;
  const headers = outgoingHeaders(outgoing);
  const bodySlots = projectionOf(body, canonical);
  const slots = bodySlots === null || attempts === undefined
    ? bodySlots
    : { ...bodySlots, attempts };
  // Fast path for a new message without a delay. The encoder needs a UTF-8 body, and any body
  // with slots is UTF-8. `tryEncode` returns undefined if a field is too long or not ASCII.
  if (slots !== null && received === undefined && !isDelayed) {
    const encodedMessage = tryEncode(ordinaryMetadata(slots, headers), body);
    if (encodedMessage !== undefined) return encodedMessage;
  }
  const bodySection = toBodySection(body);
  const original = received?.message;
  const typed = received?.typed;
  if (verbatim && original !== undefined && typed !== undefined) {
    const metadata = verbatimMetadata(original, verbatimParts(typed, keepsMoveCause), headers);
    return withoutBinaryMarkers(
      { ...inheritedFields(original, typed, expires), ...metadata, body: bodySection },
      original,
    );
  }
  // Where two spreads below set the same key, the later one takes precedence.
  const annotations = {
    ...(slots === null ? {} : { [JMS_TYPE_ANNOTATION]: slots.urn }),
    ...inheritedAnnotations(typed),
    ...(isDelayed ? { [DELIVERY_TIME_ANNOTATION]: Math.ceil(nowMs + delayMs) } : {}),
  };
  const keepsProducerSlots = typed !== undefined &&
    (timer !== undefined || slots?.schemaVersion === 1);
  const properties = {
    ...toForeignProperties(headers, original, typed),
    ...(slots === null ? {} : contractProperties(slots)),
    ...(keepsProducerSlots && producerProperties(original, typed)),
    ...(isDelayed ? { [DELAY_PROPERTY]: String(Math.ceil(delayMs)) } : {}),
  };
  const message = {
    ...(slots === null ? {} : slotFields(slots)),
    // A timer does not keep its original's expiry.
    ...inheritedFields(original, typed, expires && !timer),
    ...(keepsProducerSlots &&
      omitUndefined({
        correlation_id: typed.correlationId,
        creation_time: original?.creation_time,
      })),
    durable: true,
    ...(Object.keys(annotations).length > 0 ? { message_annotations: annotations } : {}),
    ...(Object.keys(properties).length > 0 ? { application_properties: properties } : {}),
    body: bodySection,
  };
  return withoutBinaryMarkers(message, original);
}

/**
 * Removes the metadata that marks a body as binary, if the original was binary and the copy is
 * text. UTF-8 bodies are always copied as text, because the Python SDK reads nothing else. With the
 * markers, Artemis would give STOMP clients its internal UTF-16 form of that text.
 */
function withoutBinaryMarkers(copy: AmqpMessage, original: AmqpMessage | undefined): AmqpMessage {
  const { body, message_annotations: annotations = {}, application_properties = {} } = copy;
  // rhea decodes a text body to a string, so a body that is an object was not sent as text.
  const wasBinary = Object(annotations[JMS_CLASS_ANNOTATION]).value === JMS_BYTES_MESSAGE ||
    typeof original?.body === "object";
  if (!wasBinary || typeof body !== "string") return copy;
  return {
    ...copy,
    message_annotations: filterKeys(annotations, (name) => name !== JMS_CLASS_ANNOTATION),
    application_properties: filterKeys(application_properties, (name) => name !== "content-length"),
  };
}

/**
 * Converts a received message to a `Delivery`. It never throws: a message that cannot be read is
 * marked `undecodable`. Contract: X3, X4, X10, X11, G9.
 *
 * @param count The number of earlier deliveries. Pass it to override the broker's count.
 */
export function toDelivery(
  queue: string,
  received: Received,
  count: unknown = received.deliveryCount,
): Delivery {
  const { body: { body, undecodable }, properties } = received;
  return {
    queue,
    body,
    headers: toForeignHeaders(properties),
    schemaVersion: getOwn(properties, VERSION_PROPERTY),
    counting: artemisCounting(count),
    ...(undecodable ? { undecodable: true } : {}),
  };
}

/** Returns the number of earlier deliveries that the broker has counted. */
export function deliveryCount(received: Received): number {
  return artemisCounting(received.deliveryCount).floor ?? 0;
}

/**
 * Returns the metadata to save with a timer: whatever would be lost if only the message's body and
 * headers were published again. The expiry is left out.
 */
export function metadataToSave({ body: { body }, message, typed }: Received): AmqpMessage {
  const slots = projectionOf(body);
  // The metadata that a publish rebuilds from the body. Only values that differ need saving.
  const rebuilt = slots === null ? undefined : ordinaryMetadata(slots, undefined);
  const annotations = filterKeys(
    inheritedAnnotations(typed),
    (name) => name !== JMS_TYPE_ANNOTATION || message.message_annotations?.[name] !== slots?.urn,
  );
  const properties = filterKeys(typed.properties, (name) => {
    const value = getOwn(message.application_properties ?? {}, name);
    if (PRODUCER_PROPERTIES.has(name)) return value !== rebuilt?.application_properties[name];
    if (CONTRACT_PROPERTIES.has(name) || REPLAY_NAMES.has(name) || BROKER_PROPERTY.test(name)) {
      return false;
    }
    // A non-empty string survives as a header. Other values would lose their type or be dropped.
    return typeof value !== "string" || value === "";
  });
  const { priority, subject, correlation_id, creation_time } = message;
  return omitUndefined({
    ...inheritedFields(message, typed, false),
    priority: priority === DEFAULT_PRIORITY ? undefined : priority,
    subject: subject === rebuilt?.subject ? undefined : subject,
    correlation_id: correlation_id === rebuilt?.correlation_id ? undefined : typed.correlationId,
    creation_time: Number(creation_time) === rebuilt?.creation_time ? undefined : creation_time,
    ...(Object.keys(annotations).length > 0 && { message_annotations: annotations }),
    ...(Object.keys(properties).length > 0 && { application_properties: properties }),
  });
}

/** Builds the metadata of an ordinary message, which is not a copy and has only string headers. */
function ordinaryMetadata(slots: Projection, headers: HeaderCarrier | undefined): PlainMessage {
  const properties = contractProperties(slots);
  return {
    durable: true,
    ...slotFields(slots),
    message_annotations: { [JMS_TYPE_ANNOTATION]: slots.urn },
    application_properties: headers === undefined
      ? properties
      : { ...toForeignProperties(headers) as StringMap, ...properties },
  };
}

function slotFields(
  { urn, traceId, createdAtMs }: Projection,
): Pick<PlainMessage, "subject" | "correlation_id" | "creation_time"> {
  return {
    // For JMS clients, the broker takes `JMSType` from the subject, not from `x-opt-jms-type`.
    subject: urn,
    ...(traceId === null ? {} : { correlation_id: traceId }),
    // An AMQP timestamp is a 64-bit integer, and rhea can encode only a safe integer as one.
    ...(Number.isSafeInteger(createdAtMs) ? { creation_time: createdAtMs! } : {}),
  };
}

function contractProperties(
  { schemaVersion, lang, attempts }: Projection,
): StringMap {
  return {
    // Any other version is left to the body to state. Repeating it in this property would make
    // workers reject the message without reading the body.
    ...(schemaVersion === 1 ? { [VERSION_PROPERTY]: "1" } : {}),
    ...(lang === "" ? {} : { bq_source_lang: lang }),
    bq_attempts: String(attempts),
    bq_app_id: "babelqueue",
  };
}

/**
 * Returns the contract's properties as the original's producer wrote them. An unsupported schema
 * version is left out, because workers would otherwise reject a redriven message again.
 */
function producerProperties(original: AmqpMessage | undefined, typed: TypedParts): AmqpMap {
  const isSupported =
    versionGate(getOwn(original?.application_properties ?? {}, VERSION_PROPERTY)) === "pass";
  return filterKeys(
    typed.properties,
    (name) => name === VERSION_PROPERTY ? isSupported : PRODUCER_PROPERTIES.has(name),
  );
}

/**
 * Converts headers to application properties. A header that is unchanged from the original keeps
 * its AMQP type. The original's properties that have no text form, and so were never headers, are
 * kept too.
 */
function toForeignProperties(
  headers: HeaderCarrier | undefined,
  original?: AmqpMessage,
  typedParts?: TypedParts,
): AmqpMap {
  const properties: Map<string, unknown> = new Map();
  const plainValues = original?.application_properties ?? {};
  const typedValues = typedParts?.properties ?? {};
  for (const [name, value] of Object.entries(typedValues)) {
    if (
      name === "" || CONTRACT_PROPERTIES.has(name) || REPLAY_NAMES.has(name) ||
      BROKER_PROPERTY.test(name)
    ) {
      continue;
    }
    if (toHeaderValue(getOwn(plainValues, name)) === "") properties.set(name, value);
  }
  for (const [name, value] of Object.entries(headers ?? {})) {
    // A contract property overrides a header with the same name. Contract: C304, G6.
    if (CONTRACT_PROPERTIES.has(name)) continue;
    const isUnchanged = Object.hasOwn(plainValues, name) &&
      toHeaderValue(plainValues[name]) === value;
    for (const property of REPLAY_NAMES.has(name) ? REPLAY_NAMES : [name]) {
      properties.set(property, isUnchanged ? getOwn(typedValues, name) : value);
    }
  }
  // Unlike assignment, `fromEntries` treats `__proto__` as an ordinary name.
  return Object.fromEntries(properties);
}

function toForeignHeaders(properties: AmqpMap): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name in properties) {
    if (name === "" || CONTRACT_PROPERTIES.has(name) || !Object.hasOwn(properties, name)) continue;
    if (BROKER_PROPERTY.test(name)) continue;
    const text = toHeaderValue(properties[name]);
    if (text !== "") {
      headers ??= Object.create(null) as Record<string, string>;
      headers[toHeaderName(name)] = text;
    }
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

function toHeaderName(property: string): string {
  return property === REPLAY_PROPERTY ? HEADER_REPLAY_BYPASS : property;
}

/** Formats a property as a header value. Returns `""` if the value has no text form. */
function toHeaderValue(value: unknown): string {
  switch (typeof value) {
    case "string":
      return value;
    case "number":
    case "bigint":
    case "boolean":
      return String(value);
    default:
      return value instanceof Date && !Number.isNaN(value.getTime()) ? value.toISOString() : "";
  }
}

/** Returns the fields that a copy inherits: `subject`, and those that the contract does not use. */
function inheritedFields(
  original: AmqpMessage | undefined,
  typed: TypedParts | undefined,
  keepsExpiry: boolean,
): AmqpMessage {
  if (original === undefined) return {};
  const { priority, ttl, subject, reply_to, content_type, content_encoding } = original;
  const { absolute_expiry_time, group_id, group_sequence, reply_to_group_id } = original;
  return omitUndefined({
    message_id: typed?.messageId,
    priority,
    subject,
    reply_to,
    content_type,
    content_encoding,
    group_id,
    group_sequence,
    reply_to_group_id,
    ...(keepsExpiry ? { ttl, absolute_expiry_time } : {}),
  });
}

/** Returns the original's metadata unchanged, except for foreign headers that `headers` omits. */
function verbatimMetadata(
  original: AmqpMessage,
  typed: TypedParts,
  headers: HeaderCarrier = {},
): AmqpMessage {
  const { creation_time, application_properties = {} } = original;
  const properties = Object.entries(typed.properties).filter(([name]) =>
    BROKER_PROPERTY.test(name) || CONTRACT_PROPERTIES.has(name) ||
    Object.hasOwn(headers, toHeaderName(name)) ||
    (toHeaderValue(getOwn(application_properties, name)) === "" && !REPLAY_NAMES.has(name))
  );
  return omitUndefined({
    durable: true,
    correlation_id: typed.correlationId,
    creation_time,
    message_annotations: typed.annotations,
    application_properties: Object.fromEntries(properties),
  });
}

/**
 * Returns the parts that a verbatim copy keeps: all except the per-delivery annotations and the
 * broker's properties. With `keepsMoveCause`, the entries that match `MOVE_CAUSE` are kept too.
 */
export function verbatimParts(typed: TypedParts, keepsMoveCause: boolean): TypedParts {
  const omitMatching = (map: AmqpMap, pattern: RegExp): AmqpMap =>
    Object.fromEntries(
      Object.entries(map).filter(([name]) =>
        !pattern.test(name) || (keepsMoveCause && MOVE_CAUSE.test(name))
      ),
    );
  return {
    ...typed,
    annotations: omitMatching(typed.annotations, PER_DELIVERY_ANNOTATION),
    properties: omitMatching(typed.properties, BROKER_PROPERTY),
  };
}

function inheritedAnnotations(typed: TypedParts | undefined): AmqpMap {
  return filterKeys(typed?.annotations ?? {}, (name) => !PER_DELIVERY_ANNOTATION.test(name));
}

function filterKeys(map: AmqpMap, shouldKeep: (name: string) => boolean): AmqpMap {
  return Object.fromEntries(Object.entries(map).filter(([name]) => shouldKeep(name)));
}

function getOwn(map: AmqpMap, name: string): unknown {
  return Object.hasOwn(map, name) ? map[name] : undefined;
}

function omitUndefined(message: { readonly [name: string]: unknown }): AmqpMessage {
  return Object.fromEntries(Object.entries(message).filter(([, value]) => value !== undefined));
}

const lossyDecoder = new TextDecoder("utf-8", { ignoreBOM: true });
const strictDecoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/**
 * Returns the body to send: a string if the body is valid UTF-8, which JMS sees as a `TextMessage`,
 * and otherwise bytes for a data section.
 */
export function toBodySection(body: Uint8Array): string | Uint8Array {
  const text = lossyDecoder.decode(body);
  // Invalid UTF-8 decodes to U+FFFD, but valid text may contain that character too. Only then is
  // the slower strict decoder needed to tell the two apart.
  if (!text.includes("\uFFFD")) return text;
  try {
    return strictDecoder.decode(body);
  } catch {
    // Copy the bytes, because they belong to the caller and the message is encoded later.
    return new Uint8Array(body);
  }
}

/**
 * Reads the `delivery-count` of an AMQP 1.0 message, which counts earlier deliveries only.
 * Contract: X10.
 *
 * @returns The count as `floor`, a lower bound on the attempts, or `{}` if 0 or not an integer.
 */
export function artemisCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 0);
}
