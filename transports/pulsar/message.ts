/**
 * Converts between envelopes and Pulsar messages, with pure functions.
 *
 * @module
 */

import {
  BabelQueueError,
  type Counting,
  type Delivery,
  type HeaderCarrier,
  nativeCounting,
  NO_HEADERS,
  type Original,
  type Outgoing,
  outgoingHeaders,
  type Peeked,
  type Projection,
  projectionOf,
} from "@bq/core/transport";
import type { BatchMember, MessageId } from "./clients/ids.ts";

/** The properties of a message. Every value is a string. */
export type Properties = Readonly<Record<string, string>>;

/** A message to publish. */
export interface PulsarOutgoing {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  /** Absent and empty are different. */
  readonly key: string | undefined;
  readonly deliverAfterMs: number | undefined;
}

/** A received message. */
export interface PulsarReceived {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  readonly key: string | undefined;
  /** Counts negative acknowledgements and acknowledgement timeouts, but no lost connection. */
  readonly redeliveryCount: number;
  /** The value that the client acknowledges. */
  readonly id: unknown;
  /** The content of its id, where the client tells it. */
  readonly stored?: MessageId | undefined;
  /** Its place in a batch of another publisher. */
  readonly batch?: BatchMember | undefined;
}

/** A delivered message. */
export interface Arrival {
  readonly received: PulsarReceived;
}

const JOB = "bq-job";
const SCHEMA_VERSION = "bq-schema-version";
const ATTEMPTS = "bq-attempts";
const DELAY = "bq-delay";
const COPY_FOR = "bq-copy-for";

/** Properties that are the contract's own: never foreign headers. */
const CONTRACT: ReadonlySet<string> = new Set([
  JOB,
  "bq-trace-id",
  "bq-message-id",
  SCHEMA_VERSION,
  "bq-source-lang",
  ATTEMPTS,
  DELAY,
  COPY_FOR,
]);

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Makes the message for a body. A message that continues a delivery keeps the key, the foreign headers and
 * the `bq-job` of that delivery. Contract: P1, P3, P4, P12, G9a.
 *
 * @param outgoing The body and its options.
 * @param received The native message of `outgoing.from`.
 * @param attempts The count beside the body, where it is not the body's own. Contract: P11.
 * @throws {BabelQueueError} `unsupported` for a key that is not UTF-8.
 */
export function toMessage(
  outgoing: Outgoing,
  received?: PulsarReceived,
  attempts?: number,
): PulsarOutgoing {
  const { body, canonical, delayMs = 0, verbatim } = outgoing;
  const key = keyOf(outgoing, received);
  const headers = outgoingHeaders(outgoing);
  // Only a foreign header can be named `__proto__`.
  const properties: Record<string, string> = headers === undefined ? {} : Object.create(null);
  for (const name in headers) if (!CONTRACT.has(name)) properties[name] = headers[name]!;
  const slots = verbatim && received !== undefined ? null : projectionOf(body, canonical);
  if (slots !== null) project(slots, properties);
  else if (received !== undefined) keep(received.properties, properties);
  const job = received && own(received.properties, JOB);
  if (job !== undefined) properties[JOB] = job;
  if (attempts !== undefined) properties[ATTEMPTS] = String(attempts);
  if (outgoing.timer?.copyFor !== undefined) properties[COPY_FOR] = outgoing.timer.copyFor;
  const deliverAfterMs = delayMs > 0 ? Math.ceil(delayMs) : undefined;
  if (deliverAfterMs !== undefined) properties[DELAY] = String(deliverAfterMs);
  return { payload: body, properties, key, deliverAfterMs };
}

/** The one subscription that a copy is meant for. */
export interface Addressee {
  /** The full name of the topic, without a partition number. */
  readonly topic: string;
  readonly subscription: string;
}

/** Returns the value of the property that names a subscription. */
export function markOf({ topic, subscription }: Addressee): string {
  return `${topic}/${subscription}`;
}

/** Marks a copy, because every subscription of its topic gets it. Contract: P11a. */
export function addressed(copy: PulsarOutgoing, to: Addressee): PulsarOutgoing {
  const properties = { ...copy.properties, [COPY_FOR]: markOf(to) };
  return { ...copy, properties };
}

/**
 * Makes the message that a tool writes for a delivery. One that stays keeps its mark, and so does a redrive
 * to the topic that the mark names. Contract: P11a.
 *
 * @param markStart The start of the marks of the target.
 */
export function continued(
  outgoing: Outgoing,
  received: PulsarReceived,
  markStart: string,
): PulsarOutgoing {
  const copy = toMessage(outgoing, received);
  const mark = own(received.properties, COPY_FOR);
  if (mark === undefined || outgoing.everyGroup) return copy;
  if (!outgoing.verbatim && !mark.startsWith(markStart)) return copy;
  return { ...copy, properties: { ...copy.properties, [COPY_FOR]: mark } };
}

/**
 * True for a copy that another subscription of this topic has made. A mark that names another topic means
 * nothing: a client that does not know it has carried it along. Contract: P11a.
 */
export function isForAnother({ properties }: PulsarReceived, self: Addressee): boolean {
  const mark = properties[COPY_FOR];
  return mark !== undefined && mark.startsWith(`${self.topic}/`) && mark !== markOf(self);
}

/** True for a message that was published with a delay. */
export function hasDelay({ properties }: PulsarReceived): boolean {
  return Number(own(properties, DELAY)) > 0;
}

/**
 * Makes the delivery of a message. It never throws. Contract: P1, P4, P10, P12a.
 *
 * @param queue The queue that it was received from.
 * @param received The native message.
 * @param inUnit True when the subscriber keeps the order of each key. All messages without a key are one unit.
 */
export function toDelivery(
  queue: string,
  received: PulsarReceived,
  inUnit: boolean = false,
): Delivery {
  const { payload, properties, key, redeliveryCount } = received;
  const route = own(properties, JOB);
  const copyFor = own(properties, COPY_FOR);
  return {
    queue,
    body: payload,
    headers: foreignHeaders(properties),
    schemaVersion: own(properties, SCHEMA_VERSION),
    counting: pulsarCounting(own(properties, ATTEMPTS), redeliveryCount),
    ...(route === undefined ? {} : { route }),
    ...(copyFor === undefined ? {} : { copyFor }),
    ...(key === undefined ? {} : { key }),
    ...(inUnit ? { orderingUnit: key === undefined ? "" : `key ${key}` } : {}),
  };
}

/**
 * The foreign headers among the properties of a message.
 *
 * @param properties The properties.
 */
function foreignHeaders(properties: Properties): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name in properties) {
    if (name === "" || CONTRACT.has(name) || !Object.hasOwn(properties, name)) continue;
    const value = properties[name]!;
    if (value === "") continue;
    (headers ??= Object.create(null) as Record<string, string>)[name] = value;
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/**
 * Describes a message for `peek`. A reader sees a delay only in the property `bq-delay`.
 *
 * @param received The native message.
 * @param ageMs The time since its publish, in milliseconds.
 */
export function toPeeked({ payload, properties, key }: PulsarReceived, ageMs: number): Peeked {
  const state = Number(own(properties, DELAY)) > ageMs ? "delayed" : "ready";
  const schemaVersion = own(properties, SCHEMA_VERSION);
  const copyFor = own(properties, COPY_FOR);
  return {
    body: payload,
    headers: foreignHeaders(properties),
    schemaVersion,
    state,
    ...(copyFor !== undefined && { copyFor }),
    ...(key !== undefined && { key }),
  };
}

/**
 * Returns what Pulsar stores beside body, headers and key. The dead-letter policy of a client names the source topic.
 *
 * @param queueOf Returns the queue of a topic's full name.
 */
export function originalOf(
  { properties }: PulsarReceived,
  queueOf: (topic: string) => string,
): Original {
  const topic = own(properties, "REAL_TOPIC");
  const error = "the dead-letter policy of a Pulsar client moved it: it reached maxRedeliverCount";
  return {
    cause: topic ? { reason: "maxRedeliverCount", error, queue: queueOf(topic) } : undefined,
    native: () =>
      Object.fromEntries(
        Object.entries(properties).filter(([name]) => CONTRACT.has(name) && name !== DELAY),
      ),
  };
}

/** Makes the message that a line of an export continues. */
export function fromNative({ native }: Outgoing): PulsarReceived | undefined {
  return native === undefined ? undefined : { properties: native } as PulsarReceived;
}

function project(slots: Projection, properties: Record<string, string>): void {
  const { urn, traceId, messageId, schemaVersion, lang, attempts } = slots;
  properties[JOB] = urn;
  if (traceId !== null) properties["bq-trace-id"] = traceId;
  if (messageId !== "") properties["bq-message-id"] = messageId;
  // Another version stays in the body only: as a property it would make workers gate the message.
  if (schemaVersion === 1) properties[SCHEMA_VERSION] = "1";
  if (lang !== "") properties["bq-source-lang"] = lang;
  properties[ATTEMPTS] = String(attempts);
}

/** An unreadable body keeps the contract properties that it arrived with. */
function keep(arrived: Properties, properties: Record<string, string>): void {
  for (const name of CONTRACT) {
    const value = own(arrived, name);
    if (value !== undefined && name !== DELAY && name !== COPY_FOR) properties[name] = value;
  }
}

function keyOf({ key, from }: Outgoing, received: PulsarReceived | undefined): string | undefined {
  if (key === undefined) return from === undefined ? undefined : received?.key;
  if (key === null) return undefined;
  if (typeof key === "string") return key;
  try {
    return decoder.decode(key);
  } catch (error) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot use a key of ${key.length} bytes: a key of Pulsar is text, and these are not UTF-8`,
      { cause: error },
    );
  }
}

function own(properties: Properties, name: string): string | undefined {
  return Object.hasOwn(properties, name) ? properties[name] : undefined;
}

/** The largest `bq-attempts` property of Pulsar that is valid. Contract: P10. */
const MAX_PULSAR_PROPERTY = 2_147_483_647;

/**
 * Reads the two counts of Pulsar: a valid `bq-attempts` property stands in for the body's count, and
 * the broker's `RedeliveryCount` is a floor. Contract: P10.
 *
 * @param property The `bq-attempts` property as it came.
 * @param redeliveryCount The broker's 0-based count.
 * @returns Both, as far as they are valid.
 */
export function pulsarCounting(property: unknown, redeliveryCount: unknown): Counting {
  const counting = nativeCounting(redeliveryCount, 0);
  if (typeof property !== "string" || !/^[0-9]+$/.test(property)) return counting;
  const replaces = Number(property);
  return replaces > MAX_PULSAR_PROPERTY ? counting : { ...counting, replaces };
}

/** Returns the id of a message as text, where the client tells it. */
export function idOf({ stored }: PulsarReceived): string | undefined {
  return stored &&
    [stored.partition, ...stored.position, stored.batch?.index ?? 0].join(":");
}
