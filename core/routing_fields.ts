/**
 * Reads a body's _routing fields_ (URN, trace id, message id, queue and attempts) without parsing
 * its payload.
 *
 * A _canonical_ envelope is laid out exactly as the encoder writes it, with the keys in the wire
 * contract's order (Contract: C2, C3). Two regular expressions match its _frame_:
 *
 * - the _head_, `{"job":"…","trace_id":"…","data":`
 * - the _tail_, `,"meta":{…},"attempts":0}`
 *
 * Everything in between is assumed to be `data`. For a valid body, that assumption fails only if
 * other fields lie between `data` and `meta`, which only parsing reveals. A body of any other shape
 * has no frame, and is scanned with `layout.ts` instead.
 *
 * @module
 */

import { clampAttempts } from "./attempts.ts";
import { isBlank } from "./blank.ts";
import type { IncomingEnvelope } from "./envelope.ts";
import { isNonBlankString, ownProperty, urnOrEmpty } from "./fold.ts";
import { lastMember, metaSpan, readIntegerField, readStringField, scanLayout } from "./layout.ts";
import type { ObjectSpan } from "./scan.ts";
import { decodeUtf8Lossy, textOf } from "./text.ts";

// `[ !#-[\]-\uffff]` is any character that needs no escape: not a quote, a backslash or a control
// character. The URN and the trace id must begin with a non-space, so that they cannot be blank.
const HEAD_PATTERN =
  /\{"job":"[!#-[\]-\uffff][ !#-[\]-\uffff]*","trace_id":"[!#-[\]-\uffff][ !#-[\]-\uffff]*","data":\{/y;
const TAIL_PREFIX = ',"meta":{"id":"';
// Numbers are limited to 15 digits, so they are always safe integers.
const TAIL_PATTERN =
  /,"meta":\{"id":"[ !#-[\]-\uffff]*","queue":"[ !#-[\]-\uffff]*","lang":"[ !#-[\]-\uffff]*","schema_version":1,"created_at":(?:0|[1-9][0-9]{0,14})\},"attempts":(?:0|-?[1-9][0-9]{0,14})\}$/y;

// The lengths of the fixed text that separates the values in a frame.
const URN_OFFSET = '{"job":"'.length;
const URN_TO_TRACE_ID_GAP = '","trace_id":"'.length;
const TRACE_ID_TO_DATA_GAP = '","data":'.length;
const ID_TO_QUEUE_GAP = '","queue":"'.length;
const QUEUE_TO_LANG_GAP = '","lang":"'.length;
const COLON = 0x3a;
const LANG_TO_CREATED_AT_GAP = '","schema_version":1,"created_at":'.length;

/** Long enough for a tail that has a UUID as its id and a queue name of up to 64 characters. */
const TYPICAL_TAIL_LENGTH = 240;

/** A body up to this length is used whole. A longer body is reduced to its head and tail. */
const MAX_SHORT_BODY_LENGTH = 4096;

/** The number of bytes that are decoded at each end of a long body. */
const HEAD_WINDOW_BYTES = 512;
const TAIL_WINDOW_BYTES = 768;

/**
 * The text around the `data` of a canonical envelope. Fields are sliced out only when they are
 * read. The patterns allow no escapes, so the next quote always ends a string.
 */
export class Frame implements RoutingFields {
  /** The index of the opening brace of `data`. */
  readonly dataStart: number;
  /** The number of characters after `data`, which is the length of the tail. */
  readonly dataTail: number;
  /** `attempts` as written in the body. Unlike the `attempts` getter, it may be negative. */
  readonly envelopeAttempts: number;
  readonly #text: string;

  /** @param text Begins with the head and ends with the tail. `data` may have been left out. */
  constructor(text: string, dataStart: number, dataTail: number) {
    this.#text = text;
    this.dataStart = dataStart;
    this.dataTail = dataTail;
    // Scan back to the colon before the count. For a long body, this also saves memory: `text` is
    // two joined slices, which keep the whole body alive until a read makes the engine copy them.
    let attemptsStart = text.length - 1;
    while (text.charCodeAt(attemptsStart - 1) !== COLON) attemptsStart--;
    this.envelopeAttempts = Number(text.slice(attemptsStart, -1));
  }

  get urn(): string {
    return this.#text.slice(URN_OFFSET, this.#text.indexOf('"', URN_OFFSET));
  }

  get traceId(): string {
    const urnEnd = this.#text.indexOf('"', URN_OFFSET);
    return this.#text.slice(urnEnd + URN_TO_TRACE_ID_GAP, this.dataStart - TRACE_ID_TO_DATA_GAP);
  }

  get messageId(): string {
    return this.#sliceUntil('"', this.#idStart());
  }

  get queue(): string {
    return this.#sliceUntil('"', this.#queueStart());
  }

  get metaQueue(): string | null {
    const { queue } = this;
    return isBlank(queue) ? null : queue;
  }

  get lang(): string {
    return this.#sliceUntil('"', this.#langStart());
  }

  get createdAt(): number {
    const langEnd = this.#text.indexOf('"', this.#langStart());
    return Number(this.#sliceUntil("}", langEnd + LANG_TO_CREATED_AT_GAP));
  }

  get attempts(): number {
    const { envelopeAttempts } = this;
    return envelopeAttempts > 0 ? envelopeAttempts : 0;
  }

  #sliceUntil(terminator: string, start: number): string {
    return this.#text.slice(start, this.#text.indexOf(terminator, start));
  }

  #idStart(): number {
    return this.#text.length - this.dataTail + TAIL_PREFIX.length;
  }

  #queueStart(): number {
    return this.#text.indexOf('"', this.#idStart()) + ID_TO_QUEUE_GAP;
  }

  #langStart(): number {
    return this.#text.indexOf('"', this.#queueStart()) + QUEUE_TO_LANG_GAP;
  }
}

/** Returns the frame of a text, or null if its head or tail is not canonical. */
export function frameOfText(text: string): Frame | null {
  const dataStart = findDataStart(text);
  if (dataStart < 0) return null;
  const tailStart = findTailStart(text, dataStart);
  if (tailStart < 0) return null;
  const frameText = text.length <= MAX_SHORT_BODY_LENGTH
    ? text
    : text.slice(0, dataStart) + text.slice(tailStart);
  return new Frame(frameText, dataStart, text.length - tailStart);
}

/**
 * Returns the frame of a body that may not be valid UTF-8, or null. The frame's offsets count
 * characters, not bytes.
 *
 * Only the two ends of a long body are decoded. At 64 KB that is 5 to 20 times faster (see the
 * benchmark `readEnvelope, no data`).
 */
export function frameOfBytes(bytes: Uint8Array): Frame | null {
  // Neither pattern matches a line feed, so no match can span the gap between the two ends.
  const text = bytes.length <= MAX_SHORT_BODY_LENGTH
    ? decodeUtf8Lossy(bytes)
    : `${decodeUtf8Lossy(bytes.subarray(0, HEAD_WINDOW_BYTES))}\n${
      decodeUtf8Lossy(bytes.subarray(-TAIL_WINDOW_BYTES))
    }`;
  const frame = frameOfText(text);
  if (frame === null) return null;
  // The decoder turns invalid UTF-8 into U+FFFD, so a frame that contains it cannot be trusted.
  const hasReplacementChar = text.slice(0, frame.dataStart).includes("\uFFFD") ||
    text.includes("\uFFFD", text.length - frame.dataTail);
  return hasReplacementChar ? null : frame;
}

/** Returns the index at which `data` begins, or -1 if the head is not canonical. */
function findDataStart(text: string): number {
  HEAD_PATTERN.lastIndex = 0;
  return HEAD_PATTERN.test(text) ? HEAD_PATTERN.lastIndex - 1 : -1;
}

/** Returns the index of the comma that begins the tail, or -1 if the tail is not canonical. */
function findTailStart(text: string, dataStart: number): number {
  // A canonical body ends with a number and a brace, never with two braces as a dead letter does.
  if (text[text.length - 2] === "}") return -1;
  // For a tail of typical length, searching forwards from near the end is faster than backwards.
  const candidate = text.indexOf(
    TAIL_PREFIX,
    Math.max(dataStart, text.length - TYPICAL_TAIL_LENGTH),
  );
  if (candidate >= 0 && isTailAt(text, candidate)) return candidate;
  // The candidate may be a `meta` key inside `data`. Only the last occurrence can then be the tail.
  if (candidate >= 0 && !text.includes(TAIL_PREFIX, candidate + 1)) return -1;
  const lastCandidate = text.lastIndexOf(TAIL_PREFIX);
  return lastCandidate >= 0 && isTailAt(text, lastCandidate) ? lastCandidate : -1;
}

function isTailAt(text: string, index: number): boolean {
  TAIL_PATTERN.lastIndex = index;
  return TAIL_PATTERN.test(text);
}

/** The envelope fields that are needed to route a message. Null or `""` means no usable value. */
export interface RoutingFields {
  readonly urn: string;
  readonly traceId: string | null;
  readonly messageId: string;
  /** `meta.queue`, the queue that the envelope itself names. */
  readonly metaQueue: string | null;
  readonly attempts: number | null;
}

/** The routing fields of a body that cannot be read. */
export const NO_ROUTING_FIELDS: RoutingFields = Object.freeze({
  urn: "",
  traceId: null,
  messageId: "",
  metaQueue: null,
  attempts: null,
});

/** Reads the routing fields of any body, without parsing `data`. */
export function routingFieldsOf(body: Uint8Array | string): RoutingFields {
  const frame = typeof body === "string" ? frameOfText(body) : frameOfBytes(body);
  if (frame !== null) return frame;
  const text = textOf(body);
  if (text === null) return NO_ROUTING_FIELDS;
  const layout = scanLayout(text);
  return typeof layout === "string" ? NO_ROUTING_FIELDS : routingFieldsOfLayout(text, layout);
}

/** Reads the routing fields from a body's text, given the positions of its top-level fields. */
export function routingFieldsOfLayout(text: string, layout: ObjectSpan): RoutingFields {
  const metaMember = lastMember(layout, "meta");
  const metaLayout = metaMember === undefined ? null : metaSpan(text, metaMember);
  const attempts = readIntegerField(text, lastMember(layout, "attempts"));
  return {
    urn: nonBlankOrNull(readStringField(text, lastMember(layout, "job"))) ??
      nonBlankOrNull(readStringField(text, lastMember(layout, "urn"))) ?? "",
    traceId: nonBlankOrNull(readStringField(text, lastMember(layout, "trace_id"))),
    messageId: (metaLayout && readStringField(text, lastMember(metaLayout, "id"))) ?? "",
    metaQueue: nonBlankOrNull(metaLayout && readStringField(text, lastMember(metaLayout, "queue"))),
    attempts: attempts === null ? null : clampAttempts(attempts),
  };
}

/** Reads the routing fields of a parsed envelope whose fields have the required types. */
export function routingFieldsOfEnvelope(envelope: IncomingEnvelope): RoutingFields {
  const meta = ownProperty(envelope, "meta");
  const id = ownProperty(meta, "id");
  const attempts = ownProperty(envelope, "attempts");
  return {
    urn: urnOrEmpty(envelope),
    traceId: nonBlankOrNull(ownProperty(envelope, "trace_id")),
    messageId: typeof id === "string" ? id : "",
    metaQueue: nonBlankOrNull(ownProperty(meta, "queue")),
    attempts: typeof attempts === "number" ? clampAttempts(attempts) : null,
  };
}

/** In a received message, a blank URN, trace id or queue name counts as missing. */
function nonBlankOrNull(value: unknown): string | null {
  return isNonBlankString(value) ? value : null;
}
