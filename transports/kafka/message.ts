/**
 * Maps messages and settlements to Kafka records, records to deliveries, and queues to topics. All is pure.
 *
 * @module
 */

import {
  BabelQueueError,
  type Counting,
  type Delivery,
  type HeaderCarrier,
  isBytes,
  NO_HEADERS,
  type Original,
  type Outgoing,
  outgoingHeaders,
  type Projection,
  projectionOf,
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

/** A record that another one continues. */
export type Source = Omit<OutgoingRecord, "timestampMs">;

/** The place that a projection needs beside the message. */
export interface Place {
  /** The work topic. */
  readonly topic: string;
  /** The retry tiers. */
  readonly tiersMs: readonly number[];
  /** Now, in Unix milliseconds. */
  readonly nowMs: number;
}

/** A record in an export: every header in its order, as a text where it is UTF-8. */
interface NativeForm {
  readonly headers: RecordHeaders;
  readonly hasValue: boolean;
}

const encoder = new TextEncoder();

/**
 * The record of a publish. Contract: K1–K3, K6, K24, K51, K56.
 *
 * @param message The message.
 * @param source The record that it continues, where that is known.
 * @param place Its topic, the tiers and the time.
 * @throws {BabelQueueError} `unsupported` when no tier is long enough for its delay.
 */
export function publishRecord(
  message: Outgoing,
  source: Source | undefined,
  place: Place,
): OutgoingRecord {
  const { topic, nowMs } = place;
  const key = keyOf(message, source);
  if (message.native !== undefined) {
    const { headers, hasValue } = message.native as NativeForm;
    const bytes = headers.map(([name, value]) =>
      [name, typeof value === "string" ? encoder.encode(value) : value] as const
    );
    return {
      topic,
      value: hasValue ? message.body : null,
      key,
      headers: bytes,
      timestampMs: nowMs,
    };
  }
  if (message.verbatim && source !== undefined) {
    return {
      topic,
      value: valueOf(message.body, source),
      key,
      headers: source.headers,
      timestampMs: nowMs,
    };
  }
  const projection = projectionOf(message.body, message.canonical);
  const contract = projection === null ? [] : contractHeaders(projection);
  const others = extraHeaders(message, source);
  const headers = others.length === 0 ? contract : [...contract, ...others];
  const { delayMs = 0, timer } = message;
  if (timer !== undefined) {
    const mark = timer.copyFor === undefined ? [] : [[HEADER.copyFor, timer.copyFor] as const];
    // With the time of its making, the retention of the topic could delete it at once.
    return { topic, value: message.body, key, headers: [...headers, ...mark], timestampMs: nowMs };
  }
  if (delayMs > 0) {
    const tier = chooseDelayTier(place.tiersMs, delayMs, topic);
    return {
      topic: retryTopic(topic, tier.number),
      value: message.body,
      key,
      headers: [...headers, ...waiting(Math.ceil(delayMs), topic)],
      timestampMs: nowMs,
    };
  }
  const failedIn = source && !message.everyGroup && firstHeader(source.headers, HEADER.copyFor);
  // A redrive runs only in the group that failed. Contract: K23a.
  if (failedIn && failedIn.startsWith(`${topic}/`)) {
    const marked = [...headers, [HEADER.copyFor, failedIn] as const];
    return { topic, value: message.body, key, headers: marked, timestampMs: nowMs };
  }
  const createdAtMs = message.from === undefined ? projection?.createdAtMs : null;
  return { topic, value: message.body, key, headers, timestampMs: timestampOf(createdAtMs, nowMs) };
}

/**
 * The record of a retry, on the tier that its count picks. Contract: K23, K51.
 *
 * @param source The record that failed.
 * @param settlement The new body, and the count in it.
 * @param place The work topic it came from, and the tiers.
 * @throws {BabelQueueError} `unsupported` without tiers. Contract: K25.
 */
export function retryRecord(
  source: Source,
  settlement: Pick<Extract<Settlement, { kind: "retry" }>, "body" | "attempts">,
  place: Place,
): OutgoingRecord {
  const { body, attempts } = settlement;
  const tier: Tier = chooseRetryTier(place.tiersMs, attempts - 1);
  const workTopic = firstHeader(source.headers, HEADER.originalTopic) || place.topic;
  return {
    topic: retryTopic(workTopic, tier.number),
    value: valueOf(body, source),
    key: source.key,
    headers: [
      // The count beside the body is the one that counts, whatever the body can hold.
      ...without(slots(body, source), HEADER.attempts),
      [HEADER.attempts, `${attempts}`],
      ...foreignList(source.headers),
      ...waiting(tier.delayMs, workTopic),
    ],
    timestampMs: place.nowMs,
  };
}

/**
 * The record of a message that is done with and may not be lost. A body that cannot be read, or whose
 * version is another one, keeps the slots it came with. Contract: K52–K54, G9a, G25.
 *
 * @param source The record it is made of.
 * @param settlement The body, and why.
 * @param topic The dead-letter topic.
 * @param place The work topic.
 * @param failedIn The mark of the group. Contract: K23a.
 */
export function deadLetterRecord(
  source: Source,
  settlement: Pick<Extract<Settlement, { kind: "deadLetter" }>, "record" | "reason">,
  topic: string,
  place: Pick<Place, "topic" | "nowMs">,
  failedIn: string,
): OutgoingRecord {
  const { reason, record } = settlement;
  // Unchanged bytes stand in for a record that was too large, so they get no further header.
  const raw = reason === "gated" || reason === "poison" || record === source.value;
  const seen = foreignHeaders(source.headers);
  const kept = recordHeaders(seen);
  const dropped = Object.keys(seen).filter((name) => !Object.hasOwn(kept, name));
  const workTopic = firstHeader(source.headers, HEADER.originalTopic) || place.topic;
  const contract = raw
    ? without(source.headers, HEADER.delay, HEADER.copyFor).filter(([name]) => isContract(name))
    : [
      ...slots(settlement.record, source),
      [HEADER.originalTopic, workTopic] as const,
      [HEADER.copyFor, failedIn] as const,
    ];
  return {
    topic,
    value: valueOf(settlement.record, source),
    key: source.key,
    headers: [...contract, ...without(foreignList(source.headers), ...dropped)],
    timestampMs: place.nowMs,
  };
}

/**
 * The record that ends a wait: the same value, key and headers on the work topic, without the two that
 * say where it waited. Contract: K40, K42, K43.
 *
 * @param source The record on the tier's topic.
 * @param nowMs Now, in Unix milliseconds.
 */
export function forwardRecord(source: Source, nowMs: number): OutgoingRecord {
  const topic = firstHeader(source.headers, HEADER.originalTopic) ||
    (workTopicOf(source.topic) ?? source.topic);
  const { value, key } = source;
  return { topic, value, key, headers: withoutWait(source.headers), timestampMs: nowMs };
}

function keyOf({ key, from }: Outgoing, source: Source | undefined): Uint8Array | null {
  if (key === undefined) return from === undefined ? null : source?.key ?? null;
  return typeof key === "string" ? encoder.encode(key) : key;
}

/** A record without a value stays one, wherever it goes. */
function valueOf(body: Uint8Array, source: Source): Uint8Array | null {
  return source.value === null && body.length === 0 ? null : body;
}

/** Foreign headers: the message's own over those that came, which keep their bytes and their repeats. */
function extraHeaders(message: Outgoing, source: Source | undefined): RecordHeaders {
  const own = message.headers ?? {};
  if (source === undefined) {
    const all = outgoingHeaders(message);
    return all === undefined ? [] : headersOf(all).filter(([name]) => !isContract(name));
  }
  return [
    ...without(foreignList(source.headers), ...Object.keys(own)),
    ...headersOf(own).filter(([name]) => !isContract(name) && own[name] !== ""),
  ];
}

/** The slots of a body; those that came with it when it cannot be read. */
function slots(body: Uint8Array, source: Source): RecordHeaders {
  const projection = projectionOf(body);
  if (projection !== null) return contractHeaders(projection);
  return withoutWait(source.headers).filter(([name]) => isContract(name));
}

function waiting(delayMs: number, workTopic: string): RecordHeaders {
  return headersOf({ [HEADER.delay]: `${delayMs}`, [HEADER.originalTopic]: workTopic });
}

function timestampOf(createdAtMs: number | null | undefined, nowMs: number): number {
  const usable = createdAtMs != null && Number.isSafeInteger(createdAtMs) && createdAtMs >= 0;
  return usable ? createdAtMs : nowMs;
}

/** Names of the contract's headers on a record. Contract: K1, K23. */
export const HEADER = {
  job: "bq-job",
  traceId: "bq-trace-id",
  messageId: "bq-message-id",
  schemaVersion: "bq-schema-version",
  sourceLang: "bq-source-lang",
  attempts: "bq-attempts",
  delay: "bq-delay",
  originalTopic: "bq-original-topic",
  copyFor: "bq-copy-for",
} as const;

const CONTRACT: ReadonlySet<string> = new Set(Object.values(HEADER));
/** Headers that say where a record waits, and end with its wait. */
const WAIT: ReadonlySet<string> = new Set([HEADER.delay, HEADER.originalTopic]);

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** The text of a header's value; bytes that are no UTF-8 become U+FFFD. */
function headerText(value: Uint8Array | string): string {
  if (typeof value === "string") return value;
  // The version and the count of nearly every record.
  return value.length === 1 && value[0]! < 128
    ? String.fromCharCode(value[0]!)
    : decoder.decode(value);
}

/**
 * The value of the first header with that name, as text. Contract: K4.
 *
 * @returns Null when it has no value, undefined when there is none.
 */
export function firstHeader(headers: RecordHeaders, name: string): string | null | undefined {
  for (const header of headers) {
    if (header[0] === name) return header[1] === null ? null : headerText(header[1]);
  }
  return undefined;
}

/** The headers that a consumer sees: the first of each foreign header, as text. */
export function foreignHeaders(headers: RecordHeaders): HeaderCarrier {
  if (headers.every((header) => CONTRACT.has(header[0]))) return NO_HEADERS;
  const foreign = Object.create(null) as Record<string, string>;
  let silent: Set<string> | undefined;
  for (const [name, value] of headers) {
    if (name === "" || CONTRACT.has(name) || name in foreign || silent?.has(name)) continue;
    const text = value === null ? "" : headerText(value);
    if (text !== "") foreign[name] = text;
    // The first one counts, also when there is nothing in it. Contract: K4.
    else (silent ??= new Set()).add(name);
  }
  return Object.freeze(foreign);
}

/** Returns true when a header is one of the contract's. */
export function isContract(name: string): boolean {
  return CONTRACT.has(name);
}

/** Every foreign header exactly as it came, repeated ones included. */
export function foreignList(headers: RecordHeaders): RecordHeaders {
  return headers.filter(([name]) => !CONTRACT.has(name));
}

/** Every header but those that end with a record's wait. Contract: K40. */
export function withoutWait(headers: RecordHeaders): RecordHeaders {
  return headers.filter(([name]) => !WAIT.has(name));
}

/** Every header but some. */
export function without(headers: RecordHeaders, ...names: readonly string[]): RecordHeaders {
  return headers.filter(([name]) => !names.includes(name));
}

/** Headers of a map. */
export function headersOf(map: Readonly<Record<string, string>>): RecordHeaders {
  return Object.entries(map);
}

/**
 * The headers that repeat the body. A version that no reader knows gets no slot: readers validate such a
 * body by its own text, and not by a slot that came from it. Contract: K1, G4.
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

const EMPTY = new Uint8Array(0);

/**
 * A record as the worker sees it. A record without a value is an empty body, which is poison.
 * Contract: K4, K5, K12, K13.
 *
 * @param queue Name of the queue.
 * @param record The record.
 */
export function deliveryOf(queue: string, record: IncomingRecord): Delivery {
  const { value, headers } = record;
  const version = firstHeader(headers, HEADER.schemaVersion);
  return {
    queue,
    body: value ?? EMPTY,
    headers: foreignHeaders(headers),
    counting: kafkaCounting(firstHeader(headers, HEADER.attempts)),
    ...(version == null ? {} : { schemaVersion: version }),
    ...(value === null ? { undecodable: true } : {}),
  };
}

/**
 * Reads the `bq-attempts` header of a Kafka record, which stands in for the body's count even when it
 * is lower. Contract: K5, K12.
 *
 * @param header The header's value as it came, bytes or text.
 * @returns The count; nothing when it is not a decimal integer. A negative one is 0.
 */
export function kafkaCounting(header: unknown): Counting {
  const count = readCount(isBytes(header) ? ascii(header) : header);
  return count === null ? {} : { replaces: count };
}

/** Text of a short header; anything outside ASCII becomes a character that is no digit. */
function ascii(bytes: Uint8Array): string {
  return bytes.length > 64 ? "" : String.fromCharCode(...bytes);
}

/** Most characters of a topic's name. */
export const MAX_NAME: number = 249;
const NAME_RULE =
  `the name of a Kafka topic has 1 to ${MAX_NAME} characters, each of a-z, A-Z, 0-9, '.', '_' and ` +
  "'-', and is not '.' or '..'";

/**
 * Name of a queue's topic. Contract: K3.
 *
 * @param prefix Text before the name of every queue.
 * @param queue Name of the queue.
 * @throws {BabelQueueError} `invalid_option` when no topic can have that name.
 */
export function topicOf(prefix: string, queue: string): string {
  const topic = prefix + queue;
  if (queue !== "" && isTopicName(topic)) return topic;
  const slip = slipOf(topic);
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use queue '${queue}'${prefix === "" ? "" : ` with the prefix '${prefix}'`}: ${
      slip === undefined ? "" : `it ${slip}; `
    }${NAME_RULE}`,
  );
}

/**
 * The name of a topic that belongs to a queue's, such as a tier's.
 *
 * @param queue Name of the queue, for the message.
 * @param topic The name.
 * @throws {BabelQueueError} `invalid_option` when no topic can have that name.
 */
export function relatedTopic(queue: string, topic: string): string {
  if (isTopicName(topic)) return topic;
  const text = `Cannot use queue '${queue}', whose topic '${topic}' has ${topic.length} characters`;
  throw new BabelQueueError("invalid_option", `${text}: ${NAME_RULE}`);
}

function isTopicName(topic: string): boolean {
  return topic !== "." && topic !== ".." && topic.length <= MAX_NAME &&
    /^[a-zA-Z0-9._-]+$/.test(topic);
}

/** Returns what Kafka stores beside value and key. */
export function originalOf({ headers, value }: IncomingRecord): Original {
  return {
    native: (): NativeForm => ({
      headers: headers.map(([name, one]) => [name, textOrBytes(one)]),
      hasValue: value !== null,
    }),
  };
}

function textOrBytes(value: RecordHeaders[number][1]): RecordHeaders[number][1] {
  if (!isBytes(value)) return value;
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(value);
  } catch {
    return value;
  }
}
