/**
 * The native form of a RabbitMQ message: its properties and headers, made of the body or copied from the delivery that
 * it continues.
 *
 * @module
 */

import {
  type Delivery,
  HEADER_ROUTED_TO,
  type HeaderCarrier,
  isBytes,
  NO_HEADERS,
  type Projection,
  projectionOf,
  reconcile,
  recordHeaders,
  type Settlement,
} from "@bq/core/transport";
import type { RabbitHeaders, RabbitMessage, RabbitProperties } from "./client.ts";
import { routedToOf } from "./routed_to.ts";

/** Headers of the contract. Contract: Q1, Q5. */
const CONTRACT: ReadonlySet<string> = /* @__PURE__ */ new Set([
  "x-attempts",
  "x-schema-version",
  "x-source-lang",
  "x-delay",
]);

/**
 * Headers with a meaning for the broker. `CC` and `BCC` would send a copy to more queues. A message with the
 * broker's own `x-death` counts as a cycle, and is dropped, when a delay queue sends it to a queue of that
 * record.
 * `bq-deliveries` continues the broker's count on a copy, and is treated like that count.
 * `bq-routed-to` continues the broker's route, and is set again on each copy.
 */
const BROKER =
  /^(CC|BCC|x-death|x-(first|last)-death-.*|x-delivery-count|x-acquired-count|bq-(deliveries|routed-to))$/;

/** The headers in which the broker records why it has dead-lettered a message. */
const DEATHS = /^x-(death$|(first|last)-death-)/;
const DELAY_QUEUE = /\.delay\.[0-9]+$/;

/** Longest text of a property, in bytes of UTF-8. */
const MAX_PROPERTY = 255;

const encoder = new TextEncoder();

/** Returns true when a header is the contract's. */
export function isContract(name: string): boolean {
  return CONTRACT.has(name);
}

/** Returns true when a header is neither the contract's nor the broker's. */
export function isForeign(name: string): boolean {
  return name !== "" && !CONTRACT.has(name) && !BROKER.test(name);
}

/** Native headers without those of the contract and of the broker. */
function foreignHeaders(headers: RabbitHeaders | undefined): Record<string, unknown> {
  const foreign: Record<string, unknown> = Object.create(null);
  for (const name of Object.keys(headers ?? {})) {
    if (isForeign(name)) foreign[name] = headers![name];
  }
  return foreign;
}

/**
 * Foreign headers as texts, as handlers see them. Tables, lists and null have no text; a copy carries them
 * nevertheless.
 */
export function textHeaders(headers: RabbitHeaders | undefined): HeaderCarrier {
  let texts: Record<string, string> | undefined;
  for (const name in headers) {
    const value = textOf(headers[name]);
    if (value === "" || !isForeign(name)) continue;
    texts ??= Object.create(null) as Record<string, string>;
    texts[name] = value;
  }
  return texts === undefined ? NO_HEADERS : Object.freeze(texts);
}

function textOf(value: unknown): string {
  switch (typeof value) {
    case "string":
      return value;
    case "number":
    case "bigint":
    case "boolean":
      return String(value);
    default:
      return isBytes(value) ? new TextDecoder().decode(value) : "";
  }
}

/**
 * Returns true when a message shows that its queue counts deliveries. After a `basic.nack`, RabbitMQ 4.3 sets
 * `x-acquired-count` alone.
 */
export function isCounted(headers: RabbitHeaders | undefined): boolean {
  return isNumber(headers?.["x-delivery-count"]) || isNumber(headers?.["x-acquired-count"]);
}

/** The broker's count towards its delivery limit; 0 where it does not count. */
export function deliveriesOf(headers: RabbitHeaders | undefined): number {
  const count = headers?.["x-delivery-count"];
  return isNumber(count) ? Number(count) : 0;
}

/** The count of earlier deliveries with those that ended in a `basic.nack`; 0 before RabbitMQ 4.3. */
export function acquiredCountOf({ fields, properties }: RabbitMessage): number {
  const count = properties.headers?.["x-acquired-count"];
  return fields.redelivered && isNumber(count) ? Number(count) : 0;
}

function isNumber(value: unknown): boolean {
  return typeof value === "number" || typeof value === "bigint";
}

/** The count beside the body, where there is one. Contract: Q7. */
export function attemptsOf(headers: RabbitHeaders | undefined): number | undefined {
  const value = headers?.["x-attempts"];
  const count = typeof value === "string" && /^[0-9]{1,15}$/.test(value) ? Number(value) : value;
  return typeof count === "number" && Number.isInteger(count) ? count : undefined;
}

/**
 * Header tables of new messages without foreign headers, by their values. The client makes each table the
 * prototype of another object, which is costly the first time.
 */
export type KnownHeaders = Map<string, RabbitHeaders>;

/** Most tables; there are few languages. */
const MAX_KNOWN = 32;

/**
 * Makes properties and headers of a new message. A text that is too long for its property is in the body
 * alone. Contract: Q1, Q2, Q4, G4, G5.
 *
 * @param body The body.
 * @param extraHeaders Foreign headers; the contract's win.
 * @param known Tables of earlier messages.
 * @param canonical True when this library encoded the body.
 * @returns The properties for amqplib.
 */
export function newProperties(
  body: Uint8Array,
  extraHeaders: RabbitHeaders | undefined,
  known: KnownHeaders,
  canonical: boolean = false,
): RabbitProperties {
  const projection = projectionOf(body, canonical);
  const isPlain = projection !== null && (extraHeaders === undefined || isEmpty(extraHeaders));
  return slots(
    projection,
    isPlain ? plainHeaders(projection, known) : allHeaders(projection, extraHeaders),
  );
}

function isEmpty(headers: RabbitHeaders): boolean {
  for (const _ in headers) return false;
  return true;
}

function plainHeaders(projection: Projection, known: KnownHeaders): RabbitHeaders {
  const { attempts, schemaVersion, lang } = projection;
  const key = `${attempts} ${schemaVersion} ${lang}`;
  let headers = known.get(key);
  if (headers === undefined) {
    headers = contractHeaders(projection);
    if (known.size < MAX_KNOWN) known.set(key, headers);
  }
  return headers;
}

function allHeaders(
  projection: Projection | null,
  extraHeaders: RabbitHeaders | undefined,
): RabbitHeaders {
  const headers = foreignHeaders(extraHeaders);
  return projection === null ? headers : Object.assign(headers, contractHeaders(projection));
}

/**
 * Makes properties of a copy for the same queue: every property of the original, over those that the body
 * projects; only the count changes. Contract: Q8, Q11, G9a, G50.
 *
 * @param original The message that is continued.
 * @param body The body of the copy.
 * @param attempts The new `x-attempts`; when absent, it stays.
 * @param user User of the connection; the broker refuses any other `user_id`.
 */
export function copyProperties(
  { properties }: RabbitMessage,
  body: Uint8Array,
  attempts: number | undefined,
  user: string | undefined,
): RabbitProperties {
  const projection = projectionOf(body);
  const old = properties.headers ?? {};
  const headers = foreignHeaders(old);
  for (const name of ["x-schema-version", "x-source-lang"]) {
    if (Object.hasOwn(old, name)) headers[name] = old[name];
  }
  if (projection !== null) Object.assign(headers, contractHeaders(projection));
  const count = attempts ?? attemptsOf(old);
  if (count !== undefined) headers["x-attempts"] = count;
  return { ...slots(projection, headers), ...carried(properties, user), headers };
}

/**
 * Makes properties of a dead-letter record: the whole projection of the record over the properties of the
 * original. It does not expire, and its headers have no replay marker. Contract: Q14, G9a.
 *
 * @param original The message that failed for good.
 * @param settlement The record and its reason.
 */
export function recordProperties(
  { properties }: RabbitMessage,
  { record, reason }: Pick<Extract<Settlement, { kind: "deadLetter" }>, "record" | "reason">,
): RabbitProperties {
  const projection = projectionOf(record);
  // recordHeaders() reads names alone, so values of other types are safe.
  const foreign = foreignHeaders(properties.headers) as Record<string, string>;
  const headers: Record<string, unknown> = { ...recordHeaders(foreign) };
  const beside = attemptsOf(properties.headers);
  const counted = reconcile(null, beside === undefined ? {} : { beside });
  if (projection === null) {
    if (beside !== undefined) headers["x-attempts"] = counted;
  } else {
    // A poison body may claim another count, which does not count. Contract: Q11, G14.
    const attempts = reason === "poison" ? counted : projection.attempts;
    Object.assign(headers, contractHeaders({ ...projection, attempts }));
  }
  const said = onlySet(slots(projection, headers));
  return { ...carried(properties, undefined), ...said, expiration: undefined };
}

/**
 * Makes properties of a message that continues another one on another queue: a new projection over the
 * properties of the original. Contract: G9a.
 *
 * @param original The message that is continued.
 * @param body The new body.
 * @param extraHeaders Foreign headers over those of the original.
 * @param user User of the connection.
 */
export function continuedProperties(
  { properties }: Pick<RabbitMessage, "properties">,
  body: Uint8Array,
  extraHeaders: RabbitHeaders | undefined,
  user: string | undefined,
): RabbitProperties {
  const foreign = { ...foreignHeaders(properties.headers), ...extraHeaders };
  for (const name in extraHeaders) if (extraHeaders[name] === "") delete foreign[name];
  const said = onlySet(newProperties(body, foreign, new Map()));
  return { ...carried(properties, user), ...said };
}

/**
 * Makes properties as they came, for a message that is put back unchanged and persistent. It keeps the broker's record of its
 * deaths, as it would have on its queue. Those in a delay queue alone are no record of a failure.
 */
export function verbatimProperties(
  { properties }: Pick<RabbitMessage, "properties">,
  user: string | undefined,
): RabbitProperties {
  const copy = { ...returnedProperties(properties, user), deliveryMode: 2 };
  if (deathOf(properties.headers) === undefined) return copy;
  const deaths = Object.entries(properties.headers!).filter(([name]) => DEATHS.test(name));
  return { ...copy, headers: { ...copy.headers, ...Object.fromEntries(deaths) } };
}

/** Returns the latest entry of `x-death` that is not about a delay queue. */
export function deathOf(headers: RabbitHeaders | undefined): RabbitHeaders | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) return undefined;
  return deaths.find((death) => typeof death?.queue === "string" && !DELAY_QUEUE.test(death.queue));
}

/**
 * Makes properties of a copy that is returned unhandled: every property and every header as it came, without
 * the headers with a meaning for the broker. Contract: G49.
 *
 * @param properties Properties of the message.
 * @param user User of the connection; the broker refuses any other `user_id`.
 */
export function returnedProperties(
  properties: RabbitProperties,
  user: string | undefined,
): RabbitProperties {
  const headers = withoutBrokerHeaders(properties);
  const { deliveryMode } = properties;
  return onlySet({ deliveryMode, ...carried(properties, user), headers });
}

function withoutBrokerHeaders({ headers = {} }: RabbitProperties): RabbitHeaders {
  return Object.fromEntries(Object.entries(headers).filter(([name]) => !BROKER.test(name)));
}

function slots(projection: Projection | null, headers: RabbitHeaders): RabbitProperties {
  return {
    contentType: "application/json",
    contentEncoding: "utf-8",
    deliveryMode: 2,
    appId: "babelqueue",
    type: short(projection?.urn),
    correlationId: short(projection?.traceId),
    messageId: short(projection?.messageId),
    headers,
  };
}

function contractHeaders({ attempts, schemaVersion, lang }: Projection): RabbitHeaders {
  return {
    "x-attempts": attempts,
    ...(schemaVersion === null ? {} : { "x-schema-version": schemaVersion }),
    ...(lang === "" ? {} : { "x-source-lang": lang }),
  };
}

/** Properties of the original that every continuation carries. Contract: the persistent mode of Q1. */
function carried(properties: RabbitProperties, user: string | undefined): RabbitProperties {
  const { priority, timestamp, userId, headers } = properties;
  return onlySet({
    contentType: short(properties.contentType),
    contentEncoding: short(properties.contentEncoding),
    type: short(properties.type),
    correlationId: short(properties.correlationId),
    messageId: short(properties.messageId),
    appId: short(properties.appId),
    replyTo: short(properties.replyTo),
    expiration: short(properties.expiration ?? expirationBeforeDelay(headers)),
    userId: short(userId === user ? userId : undefined),
    priority,
    // A larger timestamp lost digits when it was read, and the client cannot write it.
    timestamp: Number.isSafeInteger(timestamp) ? timestamp : undefined,
  });
}

/** Removes undefined properties, so that a spread over others keeps those. */
function onlySet(properties: RabbitProperties): RabbitProperties {
  return Object.fromEntries(
    Object.entries(properties).filter(([, value]) => value !== undefined),
  );
}

/** Reads the expiration from `x-death`, where a delay queue has moved it. */
function expirationBeforeDelay(headers: RabbitHeaders | undefined): string | undefined {
  const deaths = headers?.["x-death"];
  const last: unknown = Array.isArray(deaths) ? deaths[0] : undefined;
  if (typeof last !== "object" || last === null) return undefined;
  const death = last as Readonly<Record<string, unknown>>;
  const queue = String(death["queue"]);
  const before = death["original-expiration"];
  return DELAY_QUEUE.test(queue) && typeof before === "string" ? before : undefined;
}

/** Returns a text that fits into a property; undefined for an empty or a longer one. */
function short(value: string | null | undefined): string | undefined {
  if (value === undefined || value === null || value === "") return undefined;
  // No character of UTF-16 takes more than three bytes.
  if (value.length * 3 <= MAX_PROPERTY) return value;
  return encoder.encode(value).length <= MAX_PROPERTY ? value : undefined;
}

/** Makes the delivery of a message. The count beside the body is for a body that cannot be read. Contract: Q7. */
export function deliveryOf(queue: string, message: RabbitMessage): Delivery {
  const { content, properties } = message;
  const routedTo = routedToOf(queue, message);
  const beside = attemptsOf(properties.headers);
  return {
    queue,
    body: new Uint8Array(content.buffer, content.byteOffset, content.byteLength),
    headers: textHeaders(properties.headers),
    counting: beside === undefined ? {} : { beside },
    ...(routedTo !== undefined && { routedTo }),
  };
}

/** Properties with fewer headers, for headers that cannot be written again: first all texts and those of the contract, then the contract's and `bq-routed-to` alone. */
export function lighterProperties(properties: RabbitProperties): readonly RabbitProperties[] {
  const headers = Object.entries(properties.headers ?? {});
  const contract = headers.filter(([name]) => isContract(name) || name === HEADER_ROUTED_TO);
  const texts = headers.filter(([name, value]) => isContract(name) || typeof value === "string");
  return [texts, contract].map((kept) => ({ ...properties, headers: Object.fromEntries(kept) }));
}

/** Explains a header that does not fit better than the client does; undefined where all fit. */
export function headerErrorOf({ headers = {} }: RabbitProperties): Error | undefined {
  const name = Object.keys(headers).find((name) => bytesOf(name) > MAX_NAME);
  if (name === undefined) return undefined;
  return new Error(
    `the header '${name.slice(0, 32)}…' has a name of ${
      bytesOf(name)
    } bytes, and AMQP takes ${MAX_NAME}`,
  );
}

/** Longest name of a queue or a header, in bytes of UTF-8. */
export const MAX_NAME = 255;

/** Length of a text in bytes of UTF-8, as AMQP counts it. */
export function bytesOf(text: string): number {
  return new TextEncoder().encode(text).length;
}
