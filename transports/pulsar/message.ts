/**
 * Between the contract's messages and those of Pulsar: pure functions.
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
  type Outgoing,
  outgoingHeaders,
  type Projection,
  projectionOf,
} from "@bq/core/transport";

/** Properties as Pulsar has them: texts. */
export type Properties = Readonly<Record<string, string>>;

/** A message as it is written. */
export interface PulsarOutgoing {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  /** Absent and empty are different. */
  readonly key?: string;
  readonly deliverAfterMs?: number;
}

/** A message as it came. */
export interface PulsarReceived {
  readonly payload: Uint8Array;
  readonly properties: Properties;
  readonly key: string | undefined;
  /** How often the broker gave it out before, as far as it counts. */
  readonly redeliveryCount: number;
  /** When the broker took it, in Unix milliseconds. */
  readonly publishedMs: number;
  /** What it is acknowledged by. */
  readonly id: unknown;
}

const JOB = "bq-job";
const SCHEMA_VERSION = "bq-schema-version";
const ATTEMPTS = "bq-attempts";
const DELAY = "bq-delay";

/** Properties that are the contract's own: never foreign headers. */
const CONTRACT: ReadonlySet<string> = new Set([
  JOB,
  "bq-trace-id",
  "bq-message-id",
  SCHEMA_VERSION,
  "bq-source-lang",
  ATTEMPTS,
  DELAY,
]);

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Makes the message for a body. What it continues gives its key, its foreign headers and the route that
 * it came by. Contract: P1, P3, P4, P12, G9a.
 *
 * @param outgoing The body, and what goes with it.
 * @param received What came as the delivery that is continued.
 * @param attempts The count beside the body, where it is not the body's own. Contract: P11.
 * @throws {BabelQueueError} `unsupported` for a key that is no UTF-8.
 */
export function toMessage(
  outgoing: Outgoing,
  received?: PulsarReceived,
  attempts?: number,
): PulsarOutgoing {
  const { body, canonical, delayMs = 0, verbatim } = outgoing;
  const key = keyOf(outgoing, received);
  const headers = outgoingHeaders(outgoing);
  const properties: Record<string, string> = Object.create(null);
  for (const name in headers) if (!CONTRACT.has(name)) properties[name] = headers[name]!;
  const slots = verbatim && received !== undefined ? null : projectionOf(body, canonical);
  if (slots !== null) project(slots, properties);
  else if (received !== undefined) keep(received.properties, properties);
  const job = received && own(received.properties, JOB);
  if (job !== undefined) properties[JOB] = job;
  if (attempts !== undefined) properties[ATTEMPTS] = String(attempts);
  const deliverAfterMs = Math.ceil(delayMs);
  if (deliverAfterMs > 0) properties[DELAY] = String(deliverAfterMs);
  return {
    payload: body,
    properties,
    ...(key === undefined ? {} : { key }),
    ...(deliverAfterMs > 0 ? { deliverAfterMs } : {}),
  };
}

/**
 * Makes the delivery of a message. It never throws. Contract: P1, P4, P10, P12a.
 *
 * @param queue The queue that it was received from.
 * @param received What came.
 */
export function toDelivery(queue: string, received: PulsarReceived): Delivery {
  const { payload, properties, redeliveryCount } = received;
  const route = own(properties, JOB);
  return {
    queue,
    body: payload,
    headers: foreignHeaders(properties),
    schemaVersion: own(properties, SCHEMA_VERSION),
    counting: pulsarCounting(own(properties, ATTEMPTS), redeliveryCount),
    ...(route === undefined ? {} : { route }),
  };
}

/**
 * The foreign headers among the properties of a message.
 *
 * @param properties The properties.
 */
export function foreignHeaders(properties: Properties): HeaderCarrier {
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
 * When a message is due, in Unix milliseconds; that it waits can only be told by what its publisher
 * wrote beside it.
 *
 * @param received What came.
 */
export function dueMs({ properties, publishedMs }: PulsarReceived): number {
  const delay = own(properties, DELAY) ?? "";
  return /^[0-9]+$/.test(delay) ? publishedMs + Number(delay) : publishedMs;
}

function project(slots: Projection, properties: Record<string, string>): void {
  const { urn, traceId, messageId, schemaVersion, lang, attempts } = slots;
  properties[JOB] = urn;
  if (traceId !== null) properties["bq-trace-id"] = traceId;
  if (messageId !== "") properties["bq-message-id"] = messageId;
  // Of a body in another version the body tells: a property that does would keep it from being read.
  if (schemaVersion === 1) properties[SCHEMA_VERSION] = "1";
  if (lang !== "") properties["bq-source-lang"] = lang;
  properties[ATTEMPTS] = String(attempts);
}

/** A body that cannot be read keeps the slots that it came with. */
function keep(came: Properties, properties: Record<string, string>): void {
  for (const name of CONTRACT) {
    const value = own(came, name);
    if (value !== undefined && name !== DELAY) properties[name] = value;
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
      `Cannot use a key of ${key.length} bytes: a key of Pulsar is text, and these are no UTF-8`,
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
