/**
 * Converts messages to and from Kafka records, and queue names to topic names. It does no I/O.
 *
 * A record's value is the message body, a JSON envelope. A record has two kinds of header:
 *
 * - _Contract headers_, listed in `HEADER`, have a defined meaning for this library. Most are the
 *   _projection_ of the body: copies of envelope fields such as the URN and the attempt count.
 * - All others are _foreign headers_, such as the user's own. They travel with the message.
 *
 * A queue's own topic is its _work topic_. Kafka cannot delay a record, so a retry or a delayed
 * message goes to a _retry tier_: a topic on which every record waits for the same time. The
 * _re-injector_ then forwards the record to the work topic.
 *
 * `Contract:` cites the rules in `docs/contract/`.
 *
 * @module
 */

import {
  BabelQueueError,
  type Counting,
  type Delivery,
  type HeaderCarrier,
  isBytes,
  isRepublished,
  NO_HEADERS,
  type Original,
  type Outgoing,
  outgoingHeaders,
  type Projection,
  projectionOf,
  type Purpose,
  readCount,
  recordHeaders,
  type Settlement,
  slipOf,
} from "@bq/core/transport";
import type { IncomingRecord, OutgoingRecord, RecordHeaders } from "./client.ts";
import {
  chooseDelayTier,
  chooseRetryTier,
  retryTopic,
  type Tier,
  workTopicOf,
} from "./tiers/choose_tier.ts";

/** A received record from which a retry, a dead letter or another copy is built. */
export type SourceRecord = Omit<OutgoingRecord, "timestampMs">;

/** What is needed to build a record, apart from the message itself. */
export interface RecordContext {
  /** The work topic. */
  readonly topic: string;
  /** The delay of each retry tier. */
  readonly tiersMs: readonly number[];
  /** The current Unix time. */
  readonly nowMs: number;
}

/** What an export saves of a record besides its body and key, so that an import can restore it. */
interface ExportedMetadata {
  /** Every header, in order. Values that are valid UTF-8 are saved as text. */
  readonly headers: RecordHeaders;
  /** False for a null value. A null value and an empty value both have an empty body. */
  readonly hasValue: boolean;
}

const encoder = new TextEncoder();

/**
 * Builds the record that publishes a message. A new message gets its envelope's creation time as
 * the timestamp, while copies and delayed messages get the current time. A _copy_ is a message that
 * is derived from the delivery `message.from`, as in a redrive. Contract: K1–K3, K6, K24, K51, K56.
 *
 * @param source The record of the delivery `message.from`, if this transport received it.
 * @throws {BabelQueueError} `unsupported` if no tier is long enough for the message's delay.
 */
export function buildPublishRecord(
  message: Outgoing,
  source: SourceRecord | undefined,
  context: RecordContext,
  purpose: Purpose = "new",
): OutgoingRecord {
  const { topic, nowMs } = context;
  const key = chooseKey(message, source);
  // `native` is set when an exported message is imported. Its headers are restored exactly.
  if (message.native !== undefined) {
    const { headers, hasValue } = message.native as ExportedMetadata;
    const encodedHeaders = headers.map(([name, value]) =>
      [name, typeof value === "string" ? encoder.encode(value) : value] as const
    );
    return {
      topic,
      value: hasValue ? message.body : null,
      key,
      headers: encodedHeaders,
      timestampMs: nowMs,
    };
  }
  if (message.verbatim && source !== undefined) {
    return {
      topic,
      value: restoreNullValue(message.body, source),
      key,
      headers: source.headers,
      timestampMs: nowMs,
    };
  }
  const projection = projectionOf(message.body, message.canonical);
  const envelopeHeaders = projection === null ? [] : contractHeaders(projection);
  const userHeaders = mergeForeignHeaders(message, source);
  const headers = userHeaders.length === 0 ? envelopeHeaders : [...envelopeHeaders, ...userHeaders];
  const { delayMs = 0, timer } = message;
  if (timer !== undefined) {
    // The message has waited in the companion, an external store for delayed messages. Its creation
    // time may be so old that the topic's retention would delete it immediately, so use `nowMs`.
    const copyForHeaders = timer.copyFor === undefined
      ? []
      : [[HEADER.copyFor, timer.copyFor] as const];
    return {
      topic,
      value: message.body,
      key,
      headers: [...headers, ...copyForHeaders],
      timestampMs: nowMs,
    };
  }
  if (delayMs > 0) {
    const tier = chooseDelayTier(context.tiersMs, delayMs, topic);
    return {
      topic: retryTopic(topic, tier.number),
      value: message.body,
      key,
      headers: [...headers, ...tierHeaders(Math.ceil(delayMs), topic)],
      timestampMs: nowMs,
    };
  }
  const inheritedCopyFor = source && !message.everyGroup &&
    firstHeader(source.headers, HEADER.copyFor);
  // Unless `everyGroup` is set, a redriven dead letter runs only in the consumer group in which it
  // failed. So it keeps the header that names that group, provided that it returns to the same
  // topic. Contract: K23a.
  if (inheritedCopyFor && inheritedCopyFor.startsWith(`${topic}/`)) {
    const headersWithCopyFor = [...headers, [HEADER.copyFor, inheritedCopyFor] as const];
    return { topic, value: message.body, key, headers: headersWithCopyFor, timestampMs: nowMs };
  }
  const createdAtMs = isRepublished(purpose) ? null : projection?.createdAtMs;
  return { topic, value: message.body, key, headers, timestampMs: timeOrNow(createdAtMs, nowMs) };
}

/**
 * Builds the record that retries `source`. The attempt count selects the tier, and the key stays
 * the same. Contract: K23, K51.
 *
 * @param settlement The new body and its attempt count, which includes the failed attempt.
 * @throws {BabelQueueError} `unsupported` if no tiers are configured. Contract: K25.
 */
export function buildRetryRecord(
  source: SourceRecord,
  settlement: Pick<Extract<Settlement, { kind: "retry" }>, "body" | "attempts">,
  context: RecordContext,
): OutgoingRecord {
  const { body, attempts } = settlement;
  const tier: Tier = chooseRetryTier(context.tiersMs, attempts - 1);
  // A record that is retried on a dead-letter topic goes through the tiers of its original topic.
  const workTopic = firstHeader(source.headers, HEADER.originalTopic) || context.topic;
  return {
    topic: retryTopic(workTopic, tier.number),
    value: restoreNullValue(body, source),
    key: source.key,
    headers: [
      // Consumers trust the attempts header over the body, so set the header even if the count
      // could not be written into the body.
      ...withoutHeaders(contractHeadersForCopy(body, source), HEADER.attempts),
      [HEADER.attempts, `${attempts}`],
      ...rawForeignHeaders(source.headers),
      ...tierHeaders(tier.delayMs, workTopic),
    ],
    timestampMs: context.nowMs,
  };
}

/**
 * Builds the dead letter for `source`. If the body is _poison_ (not a valid envelope) or _gated_
 * (of an unsupported schema version), the record keeps the contract headers that it arrived with,
 * except for `bq-delay` and `bq-copy-for`. Contract: K52–K54, G9a, G25.
 *
 * @param settlement The dead letter's body (`record`), and the reason for it.
 * @param topic The dead-letter topic.
 * @param copyFor The `bq-copy-for` value of the group in which the message failed. Contract: K23a.
 */
export function buildDeadLetterRecord(
  source: SourceRecord,
  settlement: Pick<Extract<Settlement, { kind: "deadLetter" }>, "record" | "reason">,
  topic: string,
  context: Pick<RecordContext, "topic" | "nowMs">,
  copyFor: string,
): OutgoingRecord {
  const { reason, record: deadLetterBody } = settlement;
  // If a retry or a dead letter was too large for the broker, the worker dead-letters the original
  // value instead. That record must not grow, so it gets no new headers either.
  const keepsOriginalHeaders = reason === "gated" || reason === "poison" ||
    deadLetterBody === source.value;
  // `recordHeaders` removes the header that marks a replay. A dead letter must not carry it, so
  // that a later redrive runs the handler's side effects.
  const receivedHeaders = foreignHeaders(source.headers);
  const allowedHeaders = recordHeaders(receivedHeaders);
  const droppedNames = Object.keys(receivedHeaders).filter((name) =>
    !Object.hasOwn(allowedHeaders, name)
  );
  const workTopic = firstHeader(source.headers, HEADER.originalTopic) || context.topic;
  const deadLetterHeaders = keepsOriginalHeaders
    ? withoutHeaders(source.headers, HEADER.delay, HEADER.copyFor).filter(([name]) =>
      isContractHeader(name)
    )
    : [
      ...contractHeadersForCopy(settlement.record, source),
      [HEADER.originalTopic, workTopic] as const,
      [HEADER.copyFor, copyFor] as const,
    ];
  return {
    topic,
    value: restoreNullValue(settlement.record, source),
    key: source.key,
    headers: [
      ...deadLetterHeaders,
      ...withoutHeaders(rawForeignHeaders(source.headers), ...droppedNames),
    ],
    timestampMs: context.nowMs,
  };
}

/**
 * Builds the record that the re-injector writes to the work topic when `source` is due on its retry
 * tier. It has the same value, key and headers, except for `bq-delay` and `bq-original-topic`.
 * Contract: K40, K42, K43.
 */
export function buildForwardRecord(source: SourceRecord, nowMs: number): OutgoingRecord {
  const topic = firstHeader(source.headers, HEADER.originalTopic) ||
    (workTopicOf(source.topic) ?? source.topic);
  const { value, key } = source;
  return { topic, value, key, headers: withoutTierHeaders(source.headers), timestampMs: nowMs };
}

/** Returns the message's own key. If none was given, a copy inherits the key of its source. */
function chooseKey({ key }: Outgoing, source: SourceRecord | undefined): Uint8Array | null {
  if (key === undefined) return source?.key ?? null;
  return typeof key === "string" ? encoder.encode(key) : key;
}

/** A null value is delivered as an empty body. This turns that body back into null for a copy. */
function restoreNullValue(body: Uint8Array, source: SourceRecord): Uint8Array | null {
  return source.value === null && body.length === 0 ? null : body;
}

/**
 * Returns the foreign headers to publish. The source's headers keep their exact bytes and their
 * duplicates. A header in `message.headers` replaces all the source's headers of the same name, or
 * removes them if its value is empty.
 */
// A contract header overrides a header with the same name. Contract: C304, G6.
function mergeForeignHeaders(message: Outgoing, source: SourceRecord | undefined): RecordHeaders {
  const overrides = message.headers ?? {};
  if (source === undefined) {
    const headers = outgoingHeaders(message);
    return headers === undefined
      ? []
      : toRecordHeaders(headers).filter(([name]) => !isContractHeader(name));
  }
  return [
    ...withoutHeaders(rawForeignHeaders(source.headers), ...Object.keys(overrides)),
    ...toRecordHeaders(overrides).filter(([name]) =>
      !isContractHeader(name) && overrides[name] !== ""
    ),
  ];
}

/** Projects `body` to contract headers. If `body` cannot be decoded, reuses the source's. */
function contractHeadersForCopy(body: Uint8Array, source: SourceRecord): RecordHeaders {
  const projection = projectionOf(body);
  if (projection !== null) return contractHeaders(projection);
  return withoutTierHeaders(source.headers).filter(([name]) => isContractHeader(name));
}

function tierHeaders(delayMs: number, workTopic: string): RecordHeaders {
  return toRecordHeaders({ [HEADER.delay]: `${delayMs}`, [HEADER.originalTopic]: workTopic });
}

function timeOrNow(createdAtMs: number | null | undefined, nowMs: number): number {
  const isValid = createdAtMs != null && Number.isSafeInteger(createdAtMs) && createdAtMs >= 0;
  return isValid ? createdAtMs : nowMs;
}

/** The names of the contract headers. Contract: K1, K23. */
export const HEADER = {
  /** The message's URN. */
  job: "bq-job",
  traceId: "bq-trace-id",
  messageId: "bq-message-id",
  schemaVersion: "bq-schema-version",
  sourceLang: "bq-source-lang",
  attempts: "bq-attempts",
  delay: "bq-delay",
  originalTopic: "bq-original-topic",
  /** `<topic>/<group>`: the only consumer group on that topic that should handle the record. */
  copyFor: "bq-copy-for",
} as const;

const CONTRACT_HEADERS: ReadonlySet<string> = new Set(Object.values(HEADER));
/** Headers that describe a record's wait on a retry tier. They are removed when it is forwarded. */
const TIER_HEADERS: ReadonlySet<string> = new Set([HEADER.delay, HEADER.originalTopic]);

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Decodes a header value. Bytes that are not valid UTF-8 become U+FFFD. */
function decodeHeaderValue(value: Uint8Array | string): string {
  if (typeof value === "string") return value;
  // Fast path: on nearly every record, the schema version and the attempt count are one digit.
  return value.length === 1 && value[0]! < 128
    ? String.fromCharCode(value[0]!)
    : decoder.decode(value);
}

/**
 * Returns a header's value as text. If the name is repeated, the first value wins. Contract: K4.
 *
 * @returns Null if the header has no value, and undefined if there is no such header.
 */
export function firstHeader(headers: RecordHeaders, name: string): string | null | undefined {
  for (const header of headers) {
    if (header[0] === name) return header[1] === null ? null : decodeHeaderValue(header[1]);
  }
  return undefined;
}

/** Returns the headers that a handler sees: the first value of each foreign header, as text. */
export function foreignHeaders(headers: RecordHeaders): HeaderCarrier {
  if (headers.every((header) => CONTRACT_HEADERS.has(header[0]))) return NO_HEADERS;
  const foreign = Object.create(null) as Record<string, string>;
  let emptyNames: Set<string> | undefined;
  for (const [name, value] of headers) {
    if (name === "" || CONTRACT_HEADERS.has(name) || name in foreign || emptyNames?.has(name)) {
      continue;
    }
    const text = value === null ? "" : decodeHeaderValue(value);
    if (text !== "") foreign[name] = text;
    // An empty header is omitted, but still hides later headers of the same name. Contract: K4.
    else (emptyNames ??= new Set()).add(name);
  }
  return Object.freeze(foreign);
}

export function isContractHeader(name: string): boolean {
  return CONTRACT_HEADERS.has(name);
}

/** Returns the foreign headers exactly as they were received, including duplicates. */
export function rawForeignHeaders(headers: RecordHeaders): RecordHeaders {
  return headers.filter(([name]) => !CONTRACT_HEADERS.has(name));
}

/** Removes the headers that describe a record's wait on a retry tier. Contract: K40. */
export function withoutTierHeaders(headers: RecordHeaders): RecordHeaders {
  return headers.filter(([name]) => !TIER_HEADERS.has(name));
}

export function withoutHeaders(headers: RecordHeaders, ...names: readonly string[]): RecordHeaders {
  return headers.filter(([name]) => !names.includes(name));
}

export function toRecordHeaders(map: Readonly<Record<string, string>>): RecordHeaders {
  return Object.entries(map);
}

/**
 * Returns the headers that copy the envelope's fields, leaving out empty optional fields. The
 * schema version is written only if it is 1. Readers then validate any other version from the body
 * itself, not from a header that was derived from it. Contract: K1, G4.
 */
export function contractHeaders(projection: Projection): [string, string][] {
  const { urn, traceId, messageId, schemaVersion, lang, attempts } = projection;
  const headers: [string, string][] = [[HEADER.job, urn]];
  if (traceId) headers.push([HEADER.traceId, traceId]);
  if (messageId !== "") headers.push([HEADER.messageId, messageId]);
  if (schemaVersion === 1) headers.push([HEADER.schemaVersion, "1"]);
  if (lang !== "") headers.push([HEADER.sourceLang, lang]);
  headers.push([HEADER.attempts, `${attempts}`]);
  return headers;
}

const EMPTY_BODY = new Uint8Array(0);

/**
 * Converts a received record to a delivery for the worker. A record without a value gets an empty
 * body, and is treated as poison (not a valid envelope). Contract: K4, K5, K12, K13.
 */
export function deliveryOf(queue: string, record: IncomingRecord): Delivery {
  const { value, headers } = record;
  const version = firstHeader(headers, HEADER.schemaVersion);
  return {
    queue,
    body: value ?? EMPTY_BODY,
    headers: foreignHeaders(headers),
    // `counting` gives the worker the attempt count that the header carries.
    counting: kafkaCounting(firstHeader(headers, HEADER.attempts)),
    ...(version == null ? {} : { schemaVersion: version }),
    ...(value === null ? { undecodable: true } : {}),
  };
}

/**
 * Parses the `bq-attempts` header, given as bytes or as text. A valid count `replaces` the count in
 * the body, even if it is lower, and a negative count becomes 0. Returns `{}` if the value is not a
 * decimal integer. Contract: K5, K12.
 */
export function kafkaCounting(header: unknown): Counting {
  const count = readCount(isBytes(header) ? decodeCountHeader(header) : header);
  return count === null ? {} : { replaces: count };
}

/** Decodes a count. Non-ASCII bytes never become digits, and input over 64 bytes becomes "". */
function decodeCountHeader(bytes: Uint8Array): string {
  return bytes.length > 64 ? "" : String.fromCharCode(...bytes);
}

export const MAX_TOPIC_NAME_LENGTH: number = 249;
const TOPIC_NAME_RULE =
  `the name of a Kafka topic has 1 to ${MAX_TOPIC_NAME_LENGTH} characters, each of a-z, A-Z, 0-9, '.', '_' and ` +
  "'-', and is not '.' or '..'";

/**
 * Returns a queue's topic name, which is the prefix followed by the queue's name. Contract: K3.
 *
 * @throws {BabelQueueError} `invalid_option` if that is not a valid topic name.
 */
export function toTopicName(prefix: string, queue: string): string {
  const topic = prefix + queue;
  if (queue !== "" && isValidTopicName(topic)) return topic;
  // `slipOf` describes a stray quote, space or invisible character in the name, if there is one.
  const typoDescription = slipOf(topic);
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use queue '${queue}'${prefix === "" ? "" : ` with the prefix '${prefix}'`}: ${
      typoDescription === undefined ? "" : `it ${typoDescription}; `
    }${TOPIC_NAME_RULE}`,
  );
}

/**
 * Validates and returns a topic name that is derived from a queue's topic, such as that of a retry
 * tier. The suffix can make a valid name too long. `queue` is used only in the error message.
 *
 * @throws {BabelQueueError} `invalid_option` if `topic` is not a valid topic name.
 */
export function checkDerivedTopicName(queue: string, topic: string): string {
  if (isValidTopicName(topic)) return topic;
  const message =
    `Cannot use queue '${queue}', whose topic '${topic}' has ${topic.length} characters`;
  throw new BabelQueueError("invalid_option", `${message}: ${TOPIC_NAME_RULE}`);
}

function isValidTopicName(topic: string): boolean {
  return topic !== "." && topic !== ".." && topic.length <= MAX_TOPIC_NAME_LENGTH &&
    /^[a-zA-Z0-9._-]+$/.test(topic);
}

/** Gives tools access to a record's raw metadata, so that an export can save it. */
export function originalOf({ headers, value }: IncomingRecord): Original {
  return {
    native: (): ExportedMetadata => ({
      headers: headers.map(([name, headerValue]) => [name, decodeIfUtf8(headerValue)]),
      hasValue: value !== null,
    }),
  };
}

function decodeIfUtf8(value: RecordHeaders[number][1]): RecordHeaders[number][1] {
  if (!isBytes(value)) return value;
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(value);
  } catch {
    return value;
  }
}
