/**
 * Builds the AMQP properties of outgoing messages, and converts incoming messages to deliveries.
 *
 * The BabelQueue wire contract, whose rules `Contract:` cites, repeats some fields of the JSON body
 * in properties and headers. Those fields are the body's _projection_. Headers come in three kinds:
 *
 * - _Contract headers_ hold the projection and the delay.
 * - _Broker headers_ mean something to RabbitMQ, and are normally removed before a republish.
 * - _Foreign headers_ are all others. Handlers see them, and they survive a republish.
 *
 * A message is republished as a _copy_ on the same queue (to retry or requeue it), as a _record_ on
 * the dead-letter queue, or when it is moved. Each case has its own `…Properties` function.
 *
 * A message's headers can total up to 64 KiB. The transport drops a message's `key`, with a
 * warning.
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
import { routedToOf } from "./receiving/routed_to.ts";

/** The headers that the contract defines for the projection and for delays. Contract: Q1, Q5. */
const CONTRACT_HEADERS: ReadonlySet<string> = /* @__PURE__ */ new Set([
  "x-attempts",
  "x-schema-version",
  "x-source-lang",
  "x-delay",
]);

/**
 * Matches the broker headers. `CC` and `BCC` would route a copy to additional queues. If a copy
 * kept `x-death`, and a delay queue then sent it to a queue listed there, the broker would drop it
 * as a dead-letter cycle.
 *
 * Two of this library's headers match too, because a copy must not inherit their old values:
 * `bq-deliveries` (the original's delivery count) and `bq-routed-to` (see `receiving/routed_to.ts`).
 */
const BROKER_HEADER_PATTERN =
  /^(CC|BCC|x-death|x-(first|last)-death-.*|x-delivery-count|x-acquired-count|bq-(deliveries|routed-to))$/;

/** The headers in which the broker records why it has dead-lettered a message. */
const DEATH_HEADER_PATTERN = /^x-(death$|(first|last)-death-)/;
/** A _delay queue_ holds delayed messages until they expire into their work queue. */
const DELAY_QUEUE_SUFFIX = /\.delay\.[0-9]+$/;

/** Maximum length of a string property (an AMQP short string), in UTF-8 bytes. */
const MAX_PROPERTY_BYTES = 255;

const encoder = new TextEncoder();

export function isContractHeader(name: string): boolean {
  return CONTRACT_HEADERS.has(name);
}

/** Returns true for a header name that belongs to neither the contract nor the broker. */
export function isForeignHeader(name: string): boolean {
  return name !== "" && !CONTRACT_HEADERS.has(name) && !BROKER_HEADER_PATTERN.test(name);
}

function pickForeignHeaders(headers: RabbitHeaders | undefined): Record<string, unknown> {
  const foreignHeaders: Record<string, unknown> = Object.create(null);
  for (const name of Object.keys(headers ?? {})) {
    if (isForeignHeader(name)) foreignHeaders[name] = headers![name];
  }
  return foreignHeaders;
}

/**
 * Returns the foreign headers as strings, which is how handlers see them. Tables, arrays and null
 * have no string form and are left out, though a copy of the message still carries them.
 */
export function textHeaders(headers: RabbitHeaders | undefined): HeaderCarrier {
  let stringHeaders: Record<string, string> | undefined;
  for (const name in headers) {
    const value = stringifyHeaderValue(headers[name]);
    if (value === "" || !isForeignHeader(name)) continue;
    stringHeaders ??= Object.create(null) as Record<string, string>;
    stringHeaders[name] = value;
  }
  return stringHeaders === undefined ? NO_HEADERS : Object.freeze(stringHeaders);
}

function stringifyHeaderValue(value: unknown): string {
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
 * Returns true if the headers show that the message's queue counts deliveries. After a
 * `basic.nack`, RabbitMQ 4.3 sets only `x-acquired-count`.
 */
export function hasDeliveryCount(headers: RabbitHeaders | undefined): boolean {
  return isNumber(headers?.["x-delivery-count"]) || isNumber(headers?.["x-acquired-count"]);
}

/** Returns the count that the broker compares with its delivery limit, or 0 if there is none. */
export function deliveryCountOf(headers: RabbitHeaders | undefined): number {
  const count = headers?.["x-delivery-count"];
  return isNumber(count) ? Number(count) : 0;
}

/** Returns the number of earlier deliveries, including nacked ones. It is 0 before RabbitMQ 4.3. */
export function acquiredCountOf({ fields, properties }: RabbitMessage): number {
  const count = properties.headers?.["x-acquired-count"];
  return fields.redelivered && isNumber(count) ? Number(count) : 0;
}

function isNumber(value: unknown): boolean {
  return typeof value === "number" || typeof value === "bigint";
}

/** Returns how many messages were still ready when `basic.get` fetched this one. */
export function remainingCountOf({ fields }: RabbitMessage): number {
  return (fields as { readonly messageCount?: number }).messageCount ?? Infinity;
}

/** Reads `x-attempts`, the attempt count to use if the body cannot be decoded. Contract: Q7. */
export function attemptsOf(headers: RabbitHeaders | undefined): number | undefined {
  const value = headers?.["x-attempts"];
  const count = typeof value === "string" && /^[0-9]{1,15}$/.test(value) ? Number(value) : value;
  return typeof count === "number" && Number.isInteger(count) ? count : undefined;
}

/**
 * Caches the header tables of new messages that have no foreign headers. Sharing a table is faster,
 * because amqplib makes it the prototype of another object, which is slow the first time.
 */
export type HeaderTableCache = Map<string, RabbitHeaders>;

/** A small cache is enough, because there are few source languages. */
const MAX_CACHED_TABLES = 32;

/**
 * Builds the properties of a new message from its projection. An empty value is omitted, and a
 * value that is too long for its property appears only in the body. An undecodable body has no
 * projection. Integers in headers stay integers. Contract: Q1, Q2, Q4, G4, G5.
 *
 * @param extraHeaders Foreign headers. Contract headers take precedence over them.
 * @param isCanonical True if this library encoded the body.
 */
export function newProperties(
  body: Uint8Array,
  extraHeaders: RabbitHeaders | undefined,
  headerCache: HeaderTableCache,
  isCanonical: boolean = false,
): RabbitProperties {
  const projection = projectionOf(body, isCanonical);
  const isCacheable = projection !== null && (extraHeaders === undefined || isEmpty(extraHeaders));
  return projectedProperties(
    projection,
    isCacheable
      ? cachedContractHeaders(projection, headerCache)
      : mergeHeaders(projection, extraHeaders),
  );
}

function isEmpty(headers: RabbitHeaders): boolean {
  for (const _ in headers) return false;
  return true;
}

function cachedContractHeaders(
  projection: Projection,
  headerCache: HeaderTableCache,
): RabbitHeaders {
  const { attempts, schemaVersion, lang } = projection;
  const key = `${attempts} ${schemaVersion} ${lang}`;
  let headers = headerCache.get(key);
  if (headers === undefined) {
    headers = contractHeaders(projection);
    if (headerCache.size < MAX_CACHED_TABLES) headerCache.set(key, headers);
  }
  return headers;
}

/** A contract header overrides a foreign header with the same name. Contract: C304, G6. */
function mergeHeaders(
  projection: Projection | null,
  extraHeaders: RabbitHeaders | undefined,
): RabbitHeaders {
  const headers = pickForeignHeaders(extraHeaders);
  return projection === null ? headers : Object.assign(headers, contractHeaders(projection));
}

/**
 * Builds the properties of a copy for a retry or a release (a requeue for another consumer). The
 * original's properties override the projection, and its foreign headers are kept, so only the
 * attempt count changes. Contract: Q8, Q11, G9a, G50.
 *
 * @param attempts The new `x-attempts`, or undefined to keep the original's.
 * @param user The connection's user. The broker refuses any other `user_id`.
 */
export function copyProperties(
  { properties }: RabbitMessage,
  body: Uint8Array,
  attempts: number | undefined,
  user: string | undefined,
): RabbitProperties {
  const projection = projectionOf(body);
  const originalHeaders = properties.headers ?? {};
  const headers = pickForeignHeaders(originalHeaders);
  for (const name of ["x-schema-version", "x-source-lang"]) {
    if (Object.hasOwn(originalHeaders, name)) headers[name] = originalHeaders[name];
  }
  if (projection !== null) Object.assign(headers, contractHeaders(projection));
  const attemptCount = attempts ?? attemptsOf(originalHeaders);
  if (attemptCount !== undefined) headers["x-attempts"] = attemptCount;
  return {
    ...projectedProperties(projection, headers),
    ...inheritedProperties(properties, user),
    headers,
  };
}

/**
 * Builds the properties of a dead-letter record. The record's full projection overrides the
 * original's properties. The record never expires, and keeps every foreign header except the one
 * that marks a replayed message. Contract: Q14, G9a.
 */
export function recordProperties(
  { properties }: RabbitMessage,
  { record, reason }: Pick<Extract<Settlement, { kind: "deadLetter" }>, "record" | "reason">,
): RabbitProperties {
  const projection = projectionOf(record);
  // The cast is safe, because `recordHeaders` looks only at header names.
  const foreignHeaders = pickForeignHeaders(properties.headers) as Record<string, string>;
  const headers: Record<string, unknown> = { ...recordHeaders(foreignHeaders) };
  const headerAttempts = attemptsOf(properties.headers);
  // With no count from the body (`null`), `reconcile` only clamps the header to the valid range.
  const clampedAttempts = reconcile(
    null,
    headerAttempts === undefined ? {} : { beside: headerAttempts },
  );
  if (projection === null) {
    if (headerAttempts !== undefined) headers["x-attempts"] = clampedAttempts;
  } else {
    // If the body is poison (invalid), the header overrides its `attempts`. Contract: Q11, G14.
    const attempts = reason === "poison" ? clampedAttempts : projection.attempts;
    Object.assign(headers, contractHeaders({ ...projection, attempts }));
  }
  const projected = withoutUndefined(projectedProperties(projection, headers));
  return { ...inheritedProperties(properties, undefined), ...projected, expiration: undefined };
}

/**
 * Builds the properties of a message that is moved to another queue. The new body's projection
 * overrides the original's properties, and foreign headers are kept. Contract: G9a.
 *
 * @param extraHeaders Foreign headers that override the original's. An empty string removes one.
 * @param user The connection's user. The broker refuses any other `user_id`.
 */
export function movedProperties(
  { properties }: Pick<RabbitMessage, "properties">,
  body: Uint8Array,
  extraHeaders: RabbitHeaders | undefined,
  user: string | undefined,
): RabbitProperties {
  const foreignHeaders = { ...pickForeignHeaders(properties.headers), ...extraHeaders };
  for (const name in extraHeaders) if (extraHeaders[name] === "") delete foreignHeaders[name];
  const projected = withoutUndefined(newProperties(body, foreignHeaders, new Map()));
  return { ...inheritedProperties(properties, user), ...projected };
}

/**
 * Builds the properties of a message that is put back on a queue with its body unchanged. Unlike
 * `requeuedProperties`, this makes the message persistent, and keeps its `x-death` headers as if it
 * had never left. Those headers are dropped if they only record a wait in a delay queue, which is
 * not a failure.
 */
export function verbatimProperties(
  { properties }: Pick<RabbitMessage, "properties">,
  user: string | undefined,
): RabbitProperties {
  const copy = { ...requeuedProperties(properties, user), deliveryMode: 2 };
  if (latestDeathOf(properties.headers) === undefined) return copy;
  const deathHeaders = Object.entries(properties.headers!).filter(([name]) =>
    DEATH_HEADER_PATTERN.test(name)
  );
  return { ...copy, headers: { ...copy.headers, ...Object.fromEntries(deathHeaders) } };
}

/** Returns the latest entry of `x-death` that is not about a delay queue. */
export function latestDeathOf(headers: RabbitHeaders | undefined): RabbitHeaders | undefined {
  const deaths = headers?.["x-death"];
  if (!Array.isArray(deaths)) return undefined;
  return deaths.find((death) =>
    typeof death?.queue === "string" && !DELAY_QUEUE_SUFFIX.test(death.queue)
  );
}

/**
 * Builds the properties of a copy that requeues an unhandled message. It must go back unchanged, so
 * it keeps its properties and all headers except the broker headers. Contract: G49.
 *
 * @param user The connection's user. The broker refuses any other `user_id`.
 */
export function requeuedProperties(
  properties: RabbitProperties,
  user: string | undefined,
): RabbitProperties {
  const headers = withoutBrokerHeaders(properties);
  const { deliveryMode } = properties;
  return withoutUndefined({ deliveryMode, ...inheritedProperties(properties, user), headers });
}

function withoutBrokerHeaders({ headers = {} }: RabbitProperties): RabbitHeaders {
  return Object.fromEntries(
    Object.entries(headers).filter(([name]) => !BROKER_HEADER_PATTERN.test(name)),
  );
}

function projectedProperties(
  projection: Projection | null,
  headers: RabbitHeaders,
): RabbitProperties {
  return {
    contentType: "application/json",
    contentEncoding: "utf-8",
    deliveryMode: 2,
    appId: "babelqueue",
    type: asShortString(projection?.urn),
    correlationId: asShortString(projection?.traceId),
    messageId: asShortString(projection?.messageId),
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

/**
 * Returns the properties that a republished message inherits from the original. `deliveryMode` is
 * not among them, because the contract makes messages persistent. Contract: Q1.
 * `userId` is kept only if it equals `user`, because the broker refuses any other.
 */
function inheritedProperties(
  properties: RabbitProperties,
  user: string | undefined,
): RabbitProperties {
  const { priority, timestamp, userId, headers } = properties;
  return withoutUndefined({
    contentType: asShortString(properties.contentType),
    contentEncoding: asShortString(properties.contentEncoding),
    type: asShortString(properties.type),
    correlationId: asShortString(properties.correlationId),
    messageId: asShortString(properties.messageId),
    appId: asShortString(properties.appId),
    replyTo: asShortString(properties.replyTo),
    expiration: asShortString(properties.expiration ?? expirationBeforeDelay(headers)),
    userId: asShortString(userId === user ? userId : undefined),
    priority,
    // A timestamp beyond the safe range lost digits when it was read, and amqplib cannot encode it.
    timestamp: Number.isSafeInteger(timestamp) ? timestamp : undefined,
  });
}

/** Removes undefined properties, so that they do not overwrite other values in a spread. */
function withoutUndefined(properties: RabbitProperties): RabbitProperties {
  return Object.fromEntries(
    Object.entries(properties).filter(([, value]) => value !== undefined),
  );
}

/** Recovers `expiration`, which the broker moves to `x-death` when a delay queue's wait ends. */
function expirationBeforeDelay(headers: RabbitHeaders | undefined): string | undefined {
  const deaths = headers?.["x-death"];
  const latestEntry: unknown = Array.isArray(deaths) ? deaths[0] : undefined;
  if (typeof latestEntry !== "object" || latestEntry === null) return undefined;
  const death = latestEntry as Readonly<Record<string, unknown>>;
  const queue = String(death["queue"]);
  const originalExpiration = death["original-expiration"];
  return DELAY_QUEUE_SUFFIX.test(queue) && typeof originalExpiration === "string"
    ? originalExpiration
    : undefined;
}

/** Returns `value` if it fits in a string property, or undefined if it is empty or too long. */
function asShortString(value: string | null | undefined): string | undefined {
  if (value === undefined || value === null || value === "") return undefined;
  // A UTF-16 code unit takes at most three bytes in UTF-8, so a short value need not be measured.
  if (value.length * 3 <= MAX_PROPERTY_BYTES) return value;
  return encoder.encode(value).length <= MAX_PROPERTY_BYTES ? value : undefined;
}

/**
 * Converts a received message to a delivery. `counting.beside` reports the `x-attempts` header,
 * which the worker uses if the body has no readable attempt count, or is poison. Contract: Q7.
 */
export function deliveryOf(queue: string, message: RabbitMessage): Delivery {
  const { content, properties } = message;
  const routedTo = routedToOf(queue, message);
  const headerAttempts = attemptsOf(properties.headers);
  return {
    queue,
    body: new Uint8Array(content.buffer, content.byteOffset, content.byteLength),
    headers: textHeaders(properties.headers),
    counting: headerAttempts === undefined ? {} : { beside: headerAttempts },
    ...(routedTo !== undefined && { routedTo }),
  };
}

/**
 * Returns the fallbacks to try, in order, if amqplib cannot encode a message's headers. The first
 * keeps contract headers and strings. The second keeps only contract headers and `bq-routed-to`.
 */
export function headerFallbacksOf(properties: RabbitProperties): readonly RabbitProperties[] {
  const headers = Object.entries(properties.headers ?? {});
  const essentialHeaders = headers.filter(([name]) =>
    isContractHeader(name) || name === HEADER_ROUTED_TO
  );
  const stringHeaders = headers.filter(([name, value]) =>
    isContractHeader(name) || typeof value === "string"
  );
  return [stringHeaders, essentialHeaders].map((keptHeaders) => ({
    ...properties,
    headers: Object.fromEntries(keptHeaders),
  }));
}

/** Returns a clearer error than amqplib's if a header name is too long, or else undefined. */
export function headerNameErrorOf({ headers = {} }: RabbitProperties): Error | undefined {
  const name = Object.keys(headers).find((name) => utf8ByteLength(name) > MAX_NAME_BYTES);
  if (name === undefined) return undefined;
  return new Error(
    `the header name '${name.slice(0, 32)}…' is ${utf8ByteLength(name)} bytes long, but AMQP ` +
      `allows at most ${MAX_NAME_BYTES}`,
  );
}

/** Maximum length of a queue name or header name, in UTF-8 bytes. */
export const MAX_NAME_BYTES = 255;

/** Returns a string's length in UTF-8 bytes, which is how AMQP measures it. */
export function utf8ByteLength(text: string): number {
  return new TextEncoder().encode(text).length;
}
