/**
 * Converts between envelopes and Artemis messages, as a JMS peer sees them: pure functions.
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
import { encoded, type PlainMessage, type Texts } from "./wire/encode.ts";

/** Where a JMS peer reads the URN, as JMSType. Contract: X1. */
const JMS_TYPE = "x-opt-jms-type";
/** The kind of JMS message, and its value for a BytesMessage. */
const JMS_KIND = "x-opt-jms-msg-type";
const JMS_BYTES = 3;
/** When a scheduled message is due, in Unix milliseconds. Contract: X5. */
const DELIVERY_TIME = "x-opt-delivery-time";
/**
 * Annotations of the one delivery, which a copy does not keep. With its routing type, Artemis would discard a copy
 * that goes to a queue of the other type.
 */
const OF_ONE_DELIVERY = /^x-opt-(delivery-(time|delay)$|routing-type$|ORIG-|ACTUAL-EXPIRY)/;

/** The header that marks a replay, as a JMS property, whose name has no hyphen. Contract: G9. */
const JMS_REPLAY = "bq_replay_bypass";

const SCHEMA_VERSION = "bq_schema_version";
const DELAY = "bq_delay";

/** The contract's properties that stay the same from one attempt to the next. */
const OF_THE_PRODUCER: ReadonlySet<string> = new Set([
  SCHEMA_VERSION,
  "bq_source_lang",
  "bq_app_id",
]);

/** Properties that are the contract's own: never foreign headers. */
const CONTRACT: ReadonlySet<string> = new Set([...OF_THE_PRODUCER, "bq_attempts", DELAY]);

/** The priority of a message that names none. */
const DEFAULT_PRIORITY = 4;

/** Properties that the headers decide alone. */
const REPLAYS: ReadonlySet<string> = new Set([HEADER_REPLAY_BYPASS, JMS_REPLAY]);

/** The broker's own properties; one of them makes it swallow a second message with the same value. */
const OF_THE_BROKER = /^_{1,2}AMQ_/;

/** The annotations and properties in which the broker says why it has moved a message. */
const CAUSE = /^(x-opt-|_AMQ_)(ORIG[-_](QUEUE|ADDRESS)|ACTUAL[-_]EXPIRY)$/;

/** Options of {@linkcode toMessage}. */
export interface MessageOptions {
  /**
   * True when it keeps an expiry of what it continues.
   *
   * @default {true}
   */
  readonly expires?: boolean;
  /** The count beside the body, where the body's own count is not the one that counts. */
  readonly attempts?: number;
}

/**
 * Makes the message for a body. What it continues gives its foreign headers, and the properties that
 * the contract says nothing about: group, priority, expiry, reply-to, and the route that it came by.
 * The producer's own values in the contract's slots stay too, because a queue's filter may read them.
 * Contract: X1, X3, X5, G9a, G50.
 *
 * @param outgoing The body, and what goes with it.
 * @param nowMs Now, in Unix milliseconds.
 * @param received The native message of the delivery that is continued.
 * @param overrides Values that replace those of the body and of that delivery.
 * @returns The message, or its bytes.
 */
export function toMessage(
  outgoing: Outgoing,
  nowMs: number,
  received?: Pick<Received, "message" | "typed">,
  { expires = true, attempts }: MessageOptions = {},
): AmqpOutgoing {
  const { body, canonical, delayMs = 0, verbatim, timer } = outgoing;
  const delayed = delayMs > 0;
  const headers = outgoingHeaders(outgoing);
  const read = projectionOf(body, canonical);
  const slots = read === null || attempts === undefined ? read : { ...read, attempts };
  // A body that has slots is UTF-8.
  if (slots !== null && received === undefined && !delayed) {
    const bytes = encoded(plain(slots, headers), body);
    if (bytes !== undefined) return bytes;
  }
  const section = sectionOf(body);
  const origin = received?.message;
  const came = received?.typed;
  if (verbatim && origin !== undefined && came !== undefined) {
    // A tool puts a message back where it was, so the broker's cause stays true.
    const isRestored = outgoing.native !== undefined || outgoing.from?.original !== undefined;
    const metadata = native(origin, partsOfCopy(came, isRestored), headers);
    return withoutMarksOfBytes(
      { ...kept(origin, came, expires), ...metadata, body: section },
      origin,
    );
  }
  const annotations = {
    ...(slots === null ? {} : { [JMS_TYPE]: slots.urn }),
    ...annotationsOf(came),
    ...(delayed ? { [DELIVERY_TIME]: Math.ceil(nowMs + delayMs) } : {}),
  };
  const keepsSlots = came !== undefined && (timer !== undefined || slots?.schemaVersion === 1);
  const properties = {
    ...foreignProperties(headers, origin, came),
    ...(slots === null ? {} : contractProperties(slots)),
    ...(keepsSlots && producerProperties(origin, came)),
    ...(delayed ? { [DELAY]: String(Math.ceil(delayMs)) } : {}),
  };
  const message = {
    ...(slots === null ? {} : identityOf(slots)),
    ...kept(origin, came, expires && !timer),
    ...(keepsSlots &&
      defined({ correlation_id: came.correlationId, creation_time: origin?.creation_time })),
    durable: true,
    ...(Object.keys(annotations).length > 0 ? { message_annotations: annotations } : {}),
    ...(Object.keys(properties).length > 0 ? { application_properties: properties } : {}),
    body: section,
  };
  return withoutMarksOfBytes(message, origin);
}

/**
 * The copy of a message that came as bytes is text, because the Python SDK reads nothing else. If it kept the marks of
 * bytes, Artemis would give STOMP clients its inner UTF-16 form of that text.
 */
function withoutMarksOfBytes(copy: AmqpMessage, origin: AmqpMessage | undefined): AmqpMessage {
  const { body, message_annotations: annotations = {}, application_properties = {} } = copy;
  const wasBytes = Object(annotations[JMS_KIND]).value === JMS_BYTES ||
    typeof origin?.body === "object";
  if (!wasBytes || typeof body !== "string") return copy;
  return {
    ...copy,
    message_annotations: only(annotations, (name) => name !== JMS_KIND),
    application_properties: only(application_properties, (name) => name !== "content-length"),
  };
}

/**
 * Makes the delivery of a message. It never throws: what cannot be read is marked as such.
 * Contract: X3, X4, X10, X11, G9.
 *
 * @param queue The queue that it was received from.
 * @param received The native message.
 * @param count Earlier deliveries, where the broker's own count is not relied on.
 * @returns The delivery.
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
    headers: foreignHeaders(properties),
    schemaVersion: own(properties, SCHEMA_VERSION),
    counting: artemisCounting(count),
    ...(undecodable ? { undecodable: true } : {}),
  };
}

/** The broker's own count of earlier deliveries. */
export function deliveryCount(received: Received): number {
  return artemisCounting(received.deliveryCount).floor ?? 0;
}

/** Returns the parts of a message that a publish of its body and headers would not give. An expiry is left out. */
export function beyondHeaders({ body: { body }, message, typed }: Received): AmqpMessage {
  const slots = projectionOf(body);
  const usual = slots === null ? undefined : plain(slots, undefined);
  const annotations = only(
    annotationsOf(typed),
    (name) => name !== JMS_TYPE || message.message_annotations?.[name] !== slots?.urn,
  );
  const properties = only(typed.properties, (name) => {
    const value = own(message.application_properties ?? {}, name);
    if (OF_THE_PRODUCER.has(name)) return value !== usual?.application_properties[name];
    if (CONTRACT.has(name) || REPLAYS.has(name) || OF_THE_BROKER.test(name)) return false;
    return typeof value !== "string" || value === "";
  });
  const { priority, subject, correlation_id, creation_time } = message;
  return defined({
    ...kept(message, typed, false),
    priority: priority === DEFAULT_PRIORITY ? undefined : priority,
    subject: subject === usual?.subject ? undefined : subject,
    correlation_id: correlation_id === usual?.correlation_id ? undefined : typed.correlationId,
    creation_time: Number(creation_time) === usual?.creation_time ? undefined : creation_time,
    ...(Object.keys(annotations).length > 0 && { message_annotations: annotations }),
    ...(Object.keys(properties).length > 0 && { application_properties: properties }),
  });
}

/** The usual message: it continues no delivery, and its headers are strings. */
function plain(slots: Projection, headers: HeaderCarrier | undefined): PlainMessage {
  const properties = contractProperties(slots);
  return {
    durable: true,
    ...identityOf(slots),
    message_annotations: { [JMS_TYPE]: slots.urn },
    application_properties: headers === undefined
      ? properties
      : { ...foreignProperties(headers) as Texts, ...properties },
  };
}

function identityOf(
  { urn, traceId, createdAtMs }: Projection,
): Pick<PlainMessage, "subject" | "correlation_id" | "creation_time"> {
  return {
    // The broker gives JMS clients the subject as JMSType, and not the annotation.
    subject: urn,
    ...(traceId === null ? {} : { correlation_id: traceId }),
    // A timestamp is a 64-bit integer, and the client writes none that is not an exact number.
    ...(Number.isSafeInteger(createdAtMs) ? { creation_time: createdAtMs! } : {}),
  };
}

function contractProperties(
  { schemaVersion, lang, attempts }: Projection,
): Texts {
  return {
    // Of a body in another version the body tells: a slot that does would keep it from being read.
    ...(schemaVersion === 1 ? { [SCHEMA_VERSION]: "1" } : {}),
    ...(lang === "" ? {} : { bq_source_lang: lang }),
    bq_attempts: String(attempts),
    bq_app_id: "babelqueue",
  };
}

/** The contract's properties as the producer wrote them, without a version that would gate a redriven message again. */
function producerProperties(origin: AmqpMessage | undefined, came: TypedParts): AmqpMap {
  const passes = versionGate(own(origin?.application_properties ?? {}, SCHEMA_VERSION)) === "pass";
  return only(
    came.properties,
    (name) => name === SCHEMA_VERSION ? passes : OF_THE_PRODUCER.has(name),
  );
}

/** Headers as properties; what came goes on as the type that it was, also what has no text. */
function foreignProperties(
  headers: HeaderCarrier | undefined,
  origin?: AmqpMessage,
  came?: TypedParts,
): AmqpMap {
  const properties: Map<string, unknown> = new Map();
  const read = origin?.application_properties ?? {};
  const typed = came?.properties ?? {};
  for (const [name, value] of Object.entries(typed)) {
    if (name === "" || CONTRACT.has(name) || REPLAYS.has(name) || OF_THE_BROKER.test(name)) {
      continue;
    }
    if (headerText(own(read, name)) === "") properties.set(name, value);
  }
  for (const [name, value] of Object.entries(headers ?? {})) {
    if (CONTRACT.has(name)) continue;
    const same = Object.hasOwn(read, name) && headerText(read[name]) === value;
    properties.set(
      name === HEADER_REPLAY_BYPASS ? JMS_REPLAY : name,
      same ? own(typed, name) : value,
    );
  }
  // Each becomes a property of its own: `__proto__` is a name like any other.
  return Object.fromEntries(properties);
}

function foreignHeaders(properties: AmqpMap): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name in properties) {
    if (name === "" || CONTRACT.has(name) || !Object.hasOwn(properties, name)) continue;
    if (OF_THE_BROKER.test(name)) continue;
    const text = headerText(properties[name]);
    if (text !== "") {
      (headers ??= Object.create(null) as Record<string, string>)[headerOf(name)] = text;
    }
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/** The header that a property carries. */
function headerOf(property: string): string {
  return property === JMS_REPLAY ? HEADER_REPLAY_BYPASS : property;
}

/** A property as a header; empty for what has no text. */
function headerText(value: unknown): string {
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

/** The properties outside the contract that a copy keeps, and its route. */
function kept(
  origin: AmqpMessage | undefined,
  came: TypedParts | undefined,
  expires: boolean,
): AmqpMessage {
  if (origin === undefined) return {};
  const { priority, ttl, subject, reply_to, content_type, content_encoding } = origin;
  const { absolute_expiry_time, group_id, group_sequence, reply_to_group_id } = origin;
  return defined({
    message_id: came?.messageId,
    priority,
    subject,
    reply_to,
    content_type,
    content_encoding,
    group_id,
    group_sequence,
    reply_to_group_id,
    ...(expires ? { ttl, absolute_expiry_time } : {}),
  });
}

/** All the native metadata as it came, but for foreign headers that were taken away. */
function native(origin: AmqpMessage, came: TypedParts, headers: HeaderCarrier = {}): AmqpMessage {
  const { creation_time, application_properties = {} } = origin;
  const properties = Object.entries(came.properties).filter(([name]) =>
    OF_THE_BROKER.test(name) || CONTRACT.has(name) || Object.hasOwn(headers, headerOf(name)) ||
    (headerText(own(application_properties, name)) === "" && !REPLAYS.has(name))
  );
  return defined({
    durable: true,
    correlation_id: came.correlationId,
    creation_time,
    message_annotations: came.annotations,
    application_properties: Object.fromEntries(properties),
  });
}

/**
 * The parts that a verbatim copy takes over.
 *
 * @param keepsCause True keeps the broker's record of where it has moved the message from.
 */
export function partsOfCopy(came: TypedParts, keepsCause: boolean): TypedParts {
  const without = (map: AmqpMap, names: RegExp): AmqpMap =>
    Object.fromEntries(
      Object.entries(map).filter(([name]) => !names.test(name) || (keepsCause && CAUSE.test(name))),
    );
  return {
    ...came,
    annotations: without(came.annotations, OF_ONE_DELIVERY),
    properties: without(came.properties, OF_THE_BROKER),
  };
}

function annotationsOf(came: TypedParts | undefined): AmqpMap {
  return only(came?.annotations ?? {}, (name) => !OF_ONE_DELIVERY.test(name));
}

function only(map: AmqpMap, takes: (name: string) => boolean): AmqpMap {
  return Object.fromEntries(Object.entries(map).filter(([name]) => takes(name)));
}

function own(map: AmqpMap, name: string): unknown {
  return Object.hasOwn(map, name) ? map[name] : undefined;
}

function defined(message: { readonly [name: string]: unknown }): AmqpMessage {
  return Object.fromEntries(Object.entries(message).filter(([, value]) => value !== undefined));
}

const lossy = new TextDecoder("utf-8", { ignoreBOM: true });
const strict = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/**
 * The section for a body: a string, which JMS calls a TextMessage; bytes that are no text go as data.
 *
 * @param body The body.
 * @returns A string, or bytes to be put into a data section.
 */
export function sectionOf(body: Uint8Array): string | Uint8Array {
  const text = lossy.decode(body);
  // Only then it may stand for a byte that is not UTF-8; the strict decoder is the slower one.
  if (!text.includes("\uFFFD")) return text;
  try {
    return strict.decode(body);
  } catch {
    // A copy, because the message is written later and the bytes belong to the caller.
    return new Uint8Array(body);
  }
}

/**
 * Reads the `delivery-count` of an AMQP 1.0 message, which counts earlier deliveries only.
 * Contract: X10.
 *
 * @param deliveryCount The header field as it came.
 * @returns The count as a floor; nothing when it is not an integer.
 */
export function artemisCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 0);
}
