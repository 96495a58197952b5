/**
 * The anchored reader: finds the routing fields of a canonical envelope at its head and its tail,
 * without looking at `data`. On a valid body the frame is exact but for members hidden between `data`
 * and `meta`; only parsing shows that. Every other shape has no frame. Contract: C2, C3.
 *
 * @module
 */

import { saturate } from "./attempts.ts";
import { isBlank } from "./blank.ts";
import type { IncomingEnvelope } from "./envelope.ts";
import { isIdentity, own, urnOrEmpty } from "./fold.ts";
import { integerOf, lastMember, layoutOf, metaSpan, stringOf } from "./layout.ts";
import type { ObjectSpan } from "./scan.ts";
import { decodeWindow, textOf } from "./text.ts";

// A string's characters that stand for themselves: neither quote, backslash nor control character.
// An identity and a trace id that may be blank are left to the long way.
const HEAD =
  /\{"job":"[!#-[\]-\uffff][ !#-[\]-\uffff]*","trace_id":"[!#-[\]-\uffff][ !#-[\]-\uffff]*","data":\{/y;
const TAIL_MARK = ',"meta":{"id":"';
// Fifteen digits are within the safe range.
const TAIL =
  /,"meta":\{"id":"[ !#-[\]-\uffff]*","queue":"[ !#-[\]-\uffff]*","lang":"[ !#-[\]-\uffff]*","schema_version":1,"created_at":(?:0|[1-9][0-9]{0,14})\},"attempts":(?:0|-?[1-9][0-9]{0,14})\}$/y;

const JOB_START = '{"job":"'.length;
const JOB_TO_TRACE = '","trace_id":"'.length;
const TRACE_TO_DATA = '","data":'.length;
const ID_TO_QUEUE = '","queue":"'.length;
const QUEUE_TO_LANG = '","lang":"'.length;
const COLON = 0x3a;
const LANG_TO_CREATED = '","schema_version":1,"created_at":'.length;

/** A tail with a UUID and a queue of up to 64 characters is no longer. */
const USUAL_TAIL = 240;

/** A body up to this length is kept whole; a longer one is cut to its head and tail. */
const MAX_SHORT_BODY = 4096;

/** Number of bytes of a longer body that are scanned, at its head and at its tail. */
const HEAD_WINDOW = 512;
const TAIL_WINDOW = 768;

/**
 * The text around the `data` of a canonical envelope. It keeps the head and the tail, and cuts a
 * field out when it is read.
 */
export class Frame implements RoutingFields {
  /** Position where `data` begins, counted from the start of the text. */
  readonly dataStart: number;
  /** Position where `data` ends, counted back from the end of the text. */
  readonly dataTail: number;
  /** `attempts` as in the body. */
  readonly envelopeAttempts: number;
  readonly #text: string;

  /**
   * @param text A text that begins with the head and ends with the tail.
   * @param dataStart Where `data` begins.
   * @param dataTail Where `data` ends, counted back from the end.
   */
  constructor(text: string, dataStart: number, dataTail: number) {
    this.#text = text;
    this.dataStart = dataStart;
    this.dataTail = dataTail;
    // Looking at the characters also makes a copy of a text put together from two parts of a body,
    // which would be kept whole by them.
    let start = text.length - 1;
    while (text.charCodeAt(start - 1) !== COLON) start--;
    this.envelopeAttempts = Number(text.slice(start, -1));
  }

  get urn(): string {
    return this.#text.slice(JOB_START, this.#text.indexOf('"', JOB_START));
  }

  get traceId(): string {
    const jobEnd = this.#text.indexOf('"', JOB_START);
    return this.#text.slice(jobEnd + JOB_TO_TRACE, this.dataStart - TRACE_TO_DATA);
  }

  get messageId(): string {
    return this.#until('"', this.#idStart());
  }

  get queue(): string {
    return this.#until('"', this.#queueStart());
  }

  get metaQueue(): string | null {
    const { queue } = this;
    return isBlank(queue) ? null : queue;
  }

  get lang(): string {
    return this.#until('"', this.#langStart());
  }

  get createdAt(): number {
    const langEnd = this.#text.indexOf('"', this.#langStart());
    return Number(this.#until("}", langEnd + LANG_TO_CREATED));
  }

  get attempts(): number {
    const { envelopeAttempts } = this;
    return envelopeAttempts > 0 ? envelopeAttempts : 0;
  }

  #until(mark: string, start: number): string {
    return this.#text.slice(start, this.#text.indexOf(mark, start));
  }

  #idStart(): number {
    return this.#text.length - this.dataTail + TAIL_MARK.length;
  }

  #queueStart(): number {
    return this.#text.indexOf('"', this.#idStart()) + ID_TO_QUEUE;
  }

  #langStart(): number {
    return this.#text.indexOf('"', this.#queueStart()) + QUEUE_TO_LANG;
  }
}

/** The frame of a text, or null. */
export function frameOfText(text: string): Frame | null {
  const dataStart = endOfHead(text);
  if (dataStart < 0) return null;
  const tailStart = startOfTail(text, dataStart);
  if (tailStart < 0) return null;
  const around = text.length <= MAX_SHORT_BODY
    ? text
    : text.slice(0, dataStart) + text.slice(tailStart);
  return new Frame(around, dataStart, text.length - tailStart);
}

/**
 * The frame of bytes that may not be valid UTF-8, or null. Its offsets count characters. Only the head and
 * the tail of a long body are decoded (bench line: `readEnvelope, no data`, 64 KB, 5 to 20 times as fast).
 */
export function frameOfBytes(bytes: Uint8Array): Frame | null {
  // Neither pattern matches a line feed, so neither reads across the cut.
  const text = bytes.length <= MAX_SHORT_BODY
    ? decodeWindow(bytes)
    : `${decodeWindow(bytes.subarray(0, HEAD_WINDOW))}\n${
      decodeWindow(bytes.subarray(-TAIL_WINDOW))
    }`;
  const frame = frameOfText(text);
  if (frame === null) return null;
  // The replacement character may stand for a byte that is not UTF-8.
  const replaced = text.slice(0, frame.dataStart).includes("\uFFFD") ||
    text.includes("\uFFFD", text.length - frame.dataTail);
  return replaced ? null : frame;
}

/** Position where `data` begins in a text with a canonical head, or -1. */
function endOfHead(text: string): number {
  HEAD.lastIndex = 0;
  return HEAD.test(text) ? HEAD.lastIndex - 1 : -1;
}

/** Position where the members after `data` begin, with the comma, in a text with a canonical tail; or -1. */
function startOfTail(text: string, from: number): number {
  // A canonical body ends with a count, and a record with two braces.
  if (text[text.length - 2] === "}") return -1;
  // Where the tail is of usual length, looking forwards is the faster way.
  const near = text.indexOf(TAIL_MARK, Math.max(from, text.length - USUAL_TAIL));
  if (near >= 0 && isTail(text, near)) return near;
  if (near >= 0 && !text.includes(TAIL_MARK, near + 1)) return -1;
  const last = text.lastIndexOf(TAIL_MARK);
  return last >= 0 && isTail(text, last) ? last : -1;
}

function isTail(text: string, at: number): boolean {
  TAIL.lastIndex = at;
  return TAIL.test(text);
}

/** The routing fields of a body. */
export interface RoutingFields {
  readonly urn: string;
  readonly traceId: string | null;
  readonly messageId: string;
  readonly metaQueue: string | null;
  readonly attempts: number | null;
}

/** The route of a body that cannot be read. */
export const NO_ROUTING_FIELDS: RoutingFields = Object.freeze({
  urn: "",
  traceId: null,
  messageId: "",
  metaQueue: null,
  attempts: null,
});

/** The routing fields of a body, found without parsing `data`. */
export function routingFieldsOf(body: Uint8Array | string): RoutingFields {
  const frame = typeof body === "string" ? frameOfText(body) : frameOfBytes(body);
  if (frame !== null) return frame;
  const text = textOf(body);
  if (text === null) return NO_ROUTING_FIELDS;
  const root = layoutOf(text);
  return typeof root === "string" ? NO_ROUTING_FIELDS : routingFieldsOfLayout(text, root);
}

/** The routing fields of any other envelope. */
export function routingFieldsOfLayout(text: string, root: ObjectSpan): RoutingFields {
  const meta = lastMember(root, "meta");
  const inner = meta === undefined ? null : metaSpan(text, meta);
  const attempts = integerOf(text, lastMember(root, "attempts"));
  return {
    urn: content(stringOf(text, lastMember(root, "job"))) ??
      content(stringOf(text, lastMember(root, "urn"))) ?? "",
    traceId: content(stringOf(text, lastMember(root, "trace_id"))),
    messageId: (inner && stringOf(text, lastMember(inner, "id"))) ?? "",
    metaQueue: content(inner && stringOf(text, lastMember(inner, "queue"))),
    attempts: attempts === null ? null : saturate(attempts),
  };
}

/** The routing fields of a parsed envelope whose members are well typed. */
export function routingFieldsOfEnvelope(envelope: IncomingEnvelope): RoutingFields {
  const meta = own(envelope, "meta");
  const id = own(meta, "id");
  const attempts = own(envelope, "attempts");
  return {
    urn: urnOrEmpty(envelope),
    traceId: content(own(envelope, "trace_id")),
    messageId: typeof id === "string" ? id : "",
    metaQueue: content(own(meta, "queue")),
    attempts: typeof attempts === "number" ? saturate(attempts) : null,
  };
}

/** On receive, a blank trace id or queue name counts as missing. */
function content(value: unknown): string | null {
  return isIdentity(value) ? value : null;
}
