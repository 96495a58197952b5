/**
 * Pure functions that convert between this library's messages and Pulsar's.
 *
 * The payload is the _envelope_: the JSON document with the user's data and its metadata. A Pulsar
 * message also has string _properties_, of two kinds:
 *
 * - _Reserved_ properties (`bq-job` and so on) belong to the wire contract. Most repeat a field of
 *   the envelope.
 * - All others are the user's _headers_.
 *
 * A retry republishes a _copy_ of the message, and Pulsar delivers that copy to every subscription
 * of the topic. So the copy carries a _mark_, `<topic>/<subscription>` in the property
 * `bq-copy-for`, and workers of the other subscriptions skip it.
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

export type Properties = Readonly<Record<string, string>>;

export interface PulsarOutgoing {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  /** An empty key differs from no key. */
  readonly key: string | undefined;
  readonly deliverAfterMs: number | undefined;
}

export interface PulsarReceived {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  readonly key: string | undefined;
  /** Counts negative acknowledgements and acknowledgement timeouts, but not lost connections. */
  readonly redeliveryCount: number;
  /** In Unix milliseconds, by the producer's clock. Set only for a message with a delay. */
  readonly publishedAtMs?: number | undefined;
  /** The opaque value with which the client acknowledges the message. */
  readonly id: unknown;
  /** The decoded message id (partition and position), if the client exposes it. */
  readonly stored?: MessageId | undefined;
  /** Set if another publisher sent the message as part of a batch. */
  readonly batch?: BatchMember | undefined;
}

/** The handle that the transport keeps for each delivery, in order to settle it. */
export interface Arrival {
  readonly received: PulsarReceived;
}

const JOB_PROPERTY = "bq-job";
const VERSION_PROPERTY = "bq-schema-version";
const ATTEMPTS_PROPERTY = "bq-attempts";
const DELAY_PROPERTY = "bq-delay";
const MARK_PROPERTY = "bq-copy-for";

/** The reserved properties. They are never read or written as headers. */
const RESERVED_PROPERTIES: ReadonlySet<string> = new Set([
  JOB_PROPERTY,
  "bq-trace-id",
  "bq-message-id",
  VERSION_PROPERTY,
  "bq-source-lang",
  ATTEMPTS_PROPERTY,
  DELAY_PROPERTY,
  MARK_PROPERTY,
]);

const strictUtf8Decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Builds the Pulsar message for a publish. A message derived from a delivery, such as a retry copy,
 * inherits that delivery's key, headers and `bq-job`. Contract: P1, P3, P4, P12, G9a.
 *
 * @param original The Pulsar message of the delivery `outgoing.from`, if there is one.
 * @param attempts Overrides the body's count in the `bq-attempts` property. Contract: P11.
 * @throws {BabelQueueError} `unsupported` for a key that is not UTF-8.
 */
export function toMessage(
  outgoing: Outgoing,
  original?: PulsarReceived,
  attempts?: number,
): PulsarOutgoing {
  const { body, canonical, delayMs = 0, verbatim } = outgoing;
  const key = resolveKey(outgoing, original);
  const headers = outgoingHeaders(outgoing);
  // A header may be named `__proto__`, which needs an object without a prototype.
  const properties: Record<string, string> = headers === undefined ? {} : Object.create(null);
  // A contract property overrides a header with the same name. Contract: C304, G6.
  for (const name in headers) if (!RESERVED_PROPERTIES.has(name)) properties[name] = headers[name]!;
  // The _projection_ is the envelope fields that the reserved properties repeat. A `verbatim` copy,
  // or a copy whose body cannot be decoded, keeps the original's reserved properties instead.
  const projection = verbatim && original !== undefined ? null : projectionOf(body, canonical);
  if (projection !== null) writeProjection(projection, properties);
  else if (original !== undefined) copyReservedProperties(original.properties, properties);
  const originalUrn = original && getOwnProperty(original.properties, JOB_PROPERTY);
  if (originalUrn !== undefined) properties[JOB_PROPERTY] = originalUrn;
  if (attempts !== undefined) properties[ATTEMPTS_PROPERTY] = String(attempts);
  // A timer (a message that was stored until it became due) may be meant for one subscription.
  if (outgoing.timer?.copyFor !== undefined) properties[MARK_PROPERTY] = outgoing.timer.copyFor;
  const deliverAfterMs = delayMs > 0 ? Math.ceil(delayMs) : undefined;
  if (deliverAfterMs !== undefined) properties[DELAY_PROPERTY] = String(deliverAfterMs);
  return { payload: body, properties, key, deliverAfterMs };
}

/**
 * Copies a received message for immediate delivery. The copy has no `bq-delay`, because `toPeeked`
 * would count that delay again from the copy's publish time.
 */
export function toUndelayedCopy({ payload, properties, key }: PulsarReceived): PulsarOutgoing {
  const { [DELAY_PROPERTY]: _delay, ...otherProperties } = properties;
  return { payload, properties: otherProperties, key, deliverAfterMs: undefined };
}

/** The subscription that a copy is meant for. */
export interface Addressee {
  /** The full name of the topic, without a partition number. */
  readonly topic: string;
  readonly subscription: string;
}

export function markOf({ topic, subscription }: Addressee): string {
  return `${topic}/${subscription}`;
}

/** Marks a copy, so that only the subscription `addressee` handles it. Contract: P11a. */
export function addressTo(copy: PulsarOutgoing, addressee: Addressee): PulsarOutgoing {
  const properties = { ...copy.properties, [MARK_PROPERTY]: markOf(addressee) };
  return { ...copy, properties };
}

/**
 * Builds the message for a publish that derives from `original`, as in a redrive or a restore. It
 * keeps the original's mark if it is a `verbatim` copy, or goes to the topic that the mark names.
 * With `everyGroup`, which addresses every subscription, it never keeps the mark. Contract: P11a.
 *
 * @param markPrefix The prefix shared by all marks of the target topic.
 */
export function toDerivedMessage(
  outgoing: Outgoing,
  original: PulsarReceived,
  markPrefix: string,
): PulsarOutgoing {
  const copy = toMessage(outgoing, original);
  const mark = getOwnProperty(original.properties, MARK_PROPERTY);
  if (mark === undefined || outgoing.everyGroup) return copy;
  if (!outgoing.verbatim && !mark.startsWith(markPrefix)) return copy;
  return { ...copy, properties: { ...copy.properties, [MARK_PROPERTY]: mark } };
}

/**
 * True for a copy that is marked for another subscription of this topic. A mark that names another
 * topic is ignored: the message is a dead letter, or a client that knows nothing of marks has moved
 * it here. Contract: P11a.
 */
export function isForAnotherSubscription(
  { properties }: PulsarReceived,
  receiver: Addressee,
): boolean {
  const mark = properties[MARK_PROPERTY];
  return mark !== undefined && mark.startsWith(`${receiver.topic}/`) && mark !== markOf(receiver);
}

export function hasDelay({ properties }: Pick<PulsarReceived, "properties">): boolean {
  return Number(getOwnProperty(properties, DELAY_PROPERTY)) > 0;
}

/** Returns when a delayed message is due, in Unix milliseconds, or undefined if that is unknown. */
export function dueTimeOf({ properties, publishedAtMs }: PulsarReceived): number | undefined {
  if (publishedAtMs === undefined) return undefined;
  const dueAtMs = publishedAtMs + Number(getOwnProperty(properties, DELAY_PROPERTY));
  return Number.isFinite(dueAtMs) ? dueAtMs : undefined;
}

/** Returns the subscription that a message is marked for, if the mark begins with `markPrefix`. */
export function markedSubscriptionOf(
  { properties }: PulsarOutgoing,
  markPrefix: string,
): string | undefined {
  const mark = getOwnProperty(properties, MARK_PROPERTY);
  return mark?.startsWith(markPrefix) ? mark.slice(markPrefix.length) : undefined;
}

/**
 * Converts a received message to a delivery. Never throws. Contract: P1, P4, P10, P12a.
 *
 * @param hasOrderingUnit True if the subscriber keeps the order within each key. All messages
 *   without a key then form one ordering unit.
 */
export function toDelivery(
  queue: string,
  received: PulsarReceived,
  hasOrderingUnit: boolean = false,
): Delivery {
  const { payload, properties, key, redeliveryCount } = received;
  const route = getOwnProperty(properties, JOB_PROPERTY);
  const copyFor = getOwnProperty(properties, MARK_PROPERTY);
  return {
    queue,
    body: payload,
    headers: extractUserHeaders(properties),
    schemaVersion: getOwnProperty(properties, VERSION_PROPERTY),
    counting: pulsarCounting(getOwnProperty(properties, ATTEMPTS_PROPERTY), redeliveryCount),
    ...(route === undefined ? {} : { route }),
    ...(copyFor === undefined ? {} : { copyFor }),
    ...(key === undefined ? {} : { key }),
    ...(hasOrderingUnit ? { orderingUnit: key === undefined ? "" : `key ${key}` } : {}),
  };
}

/** Extracts the user's headers. Properties with an empty name or value are left out. */
function extractUserHeaders(properties: Properties): HeaderCarrier {
  let headers: Record<string, string> | undefined;
  for (const name in properties) {
    if (name === "" || RESERVED_PROPERTIES.has(name) || !Object.hasOwn(properties, name)) continue;
    const value = properties[name]!;
    if (value === "") continue;
    headers ??= Object.create(null) as Record<string, string>;
    headers[name] = value;
  }
  return headers === undefined ? NO_HEADERS : Object.freeze(headers);
}

/**
 * Converts a message for `peek`. A Pulsar reader sees a delay only in the property `bq-delay`, so
 * the message counts as delayed until `ageMs`, the time since its publish, reaches that delay.
 */
export function toPeeked({ payload, properties, key }: PulsarReceived, ageMs: number): Peeked {
  const state = Number(getOwnProperty(properties, DELAY_PROPERTY)) > ageMs ? "delayed" : "ready";
  const schemaVersion = getOwnProperty(properties, VERSION_PROPERTY);
  const copyFor = getOwnProperty(properties, MARK_PROPERTY);
  return {
    body: payload,
    headers: extractUserHeaders(properties),
    schemaVersion,
    state,
    ...(copyFor !== undefined && { copyFor }),
    ...(key !== undefined && { key }),
  };
}

/**
 * Returns the metadata that tools need besides the body, headers and key: why the message became a
 * dead letter (`cause`), and the reserved properties to export (`native`). If a Pulsar client's own
 * dead-letter policy moved the message, the property `REAL_TOPIC` names the topic it came from.
 */
export function originalOf(
  { properties }: PulsarReceived,
  toQueue: (topic: string) => string,
): Original {
  const realTopic = getOwnProperty(properties, "REAL_TOPIC");
  const error = "the dead-letter policy of a Pulsar client moved it: it reached maxRedeliverCount";
  return {
    cause: realTopic
      ? { reason: "maxRedeliverCount", error, queue: toQueue(realTopic) }
      : undefined,
    native: () =>
      Object.fromEntries(
        Object.entries(properties).filter(([name]) =>
          RESERVED_PROPERTIES.has(name) && name !== DELAY_PROPERTY
        ),
      ),
  };
}

/**
 * When a tool imports an exported message, the original Pulsar message is gone. This builds a
 * stand-in whose only field is `properties`: what `originalOf(...).native()` returned at export.
 */
export function restoreExportedMessage({ native }: Outgoing): PulsarReceived | undefined {
  return native === undefined ? undefined : { properties: native } as PulsarReceived;
}

function writeProjection(projection: Projection, properties: Record<string, string>): void {
  const { urn, traceId, messageId, schemaVersion, lang, attempts } = projection;
  properties[JOB_PROPERTY] = urn;
  if (traceId !== null) properties["bq-trace-id"] = traceId;
  if (messageId !== "") properties["bq-message-id"] = messageId;
  // A version other than 1 stays in the body only. As a property, it would make workers reject the
  // message as having an unsupported version.
  if (schemaVersion === 1) properties[VERSION_PROPERTY] = "1";
  if (lang !== "") properties["bq-source-lang"] = lang;
  properties[ATTEMPTS_PROPERTY] = String(attempts);
}

/** Copies the reserved properties, except the delay and the mark, which belong to one publish. */
function copyReservedProperties(source: Properties, target: Record<string, string>): void {
  for (const name of RESERVED_PROPERTIES) {
    const value = getOwnProperty(source, name);
    if (value !== undefined && name !== DELAY_PROPERTY && name !== MARK_PROPERTY) {
      target[name] = value;
    }
  }
}

/** If `key` is undefined, a derived message inherits the original's key. Null means no key. */
function resolveKey(
  { key }: Outgoing,
  original: PulsarReceived | undefined,
): string | undefined {
  if (key === undefined) return original?.key;
  if (key === null) return undefined;
  if (typeof key === "string") return key;
  try {
    return strictUtf8Decoder.decode(key);
  } catch (error) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot use a key of ${key.length} bytes: a key of Pulsar is text, and these are not UTF-8`,
      { cause: error },
    );
  }
}

function getOwnProperty(properties: Properties, name: string): string | undefined {
  return Object.hasOwn(properties, name) ? properties[name] : undefined;
}

/** The largest valid value of the `bq-attempts` property. Contract: P10. */
const MAX_ATTEMPTS_VALUE = 2_147_483_647;

/**
 * Reads the two attempt counts of a Pulsar message, and leaves out any that is invalid. The
 * `bq-attempts` property becomes `replaces`, which overrides the body's count. The broker's 0-based
 * `redeliveryCount` becomes `floor`, a lower bound. Contract: P10.
 */
export function pulsarCounting(attemptsProperty: unknown, redeliveryCount: unknown): Counting {
  const counting = nativeCounting(redeliveryCount, 0);
  if (typeof attemptsProperty !== "string" || !/^[0-9]+$/.test(attemptsProperty)) return counting;
  const attempts = Number(attemptsProperty);
  return attempts > MAX_ATTEMPTS_VALUE ? counting : { ...counting, replaces: attempts };
}

/** Returns the message id as `partition:ledger:entry:batchIndex`, if the client exposes it. */
export function formatMessageId({ stored }: PulsarReceived): string | undefined {
  return stored &&
    [stored.partition, ...stored.position, stored.batch?.index ?? 0].join(":");
}
