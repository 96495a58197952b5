/**
 * Converts between bodies and stored values: the Redis header frame of the legacy layout, and the
 * reserved member of the zset layout. Pure and web-standard.
 *
 * @module
 */

import {
  escapedParts,
  hasTooManyValues,
  joinParts,
  NO_HEADERS,
  sanitizeHeaders,
} from "@bq/core/transport";

/** The parts of a list element. */
export interface Unframed {
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** Headers; empty for a bare body. */
  readonly headers: Readonly<Record<string, string>>;
}

const MARK = /* @__PURE__ */ (/* @__PURE__ */ new TextEncoder()).encode('"__bq_frame"');
const OPEN_BRACE = 0x7b;
/** For each byte, the distance from its last place in the mark to the mark's end. */
const SKIPS = /* @__PURE__ */ Uint8Array.from(
  { length: 256 },
  (_, byte) => MARK.length - 1 - MARK.lastIndexOf(byte, -2),
);
/** A larger body is framed outside the heap: it may be the record of a body past a limit. */
const MAX_TEXT_BYTES = 4_194_304;

/**
 * Puts headers and body into one element. Without a usable header, or with a body that is not text,
 * the element is the body itself. Contract: R80.
 *
 * @param body The body.
 * @param headers Foreign headers.
 * @returns The element.
 */
export function frame(
  body: Uint8Array,
  headers: Readonly<Record<string, string>> | undefined,
): Uint8Array {
  const sanitized = sanitizeHeaders(headers);
  if (Object.keys(sanitized).length === 0) return body;
  if (body.length > MAX_TEXT_BYTES) {
    const parts = escapedParts(body);
    const head = `{"__bq_frame":1,"headers":${JSON.stringify(sanitized)},"body":"`;
    return parts === null ? body : joinParts([head, ...parts, '"}']);
  }
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(body);
  } catch {
    return body;
  }
  return new TextEncoder().encode(
    JSON.stringify({ __bq_frame: 1, headers: sanitized, body: text }),
  );
}

/**
 * Splits an element into body and headers. An element that is not a frame is a bare body. Contract:
 * R81.
 *
 * @param stored The element.
 * @returns Its body and its headers. A bare body is the element itself, not a copy.
 */
export function unframe(stored: Uint8Array): Unframed {
  return (stored[0] === OPEN_BRACE && containsMark(stored) ? framed(stored) : null) ??
    { body: stored, headers: NO_HEADERS };
}

function framed(stored: Uint8Array): Unframed | null {
  // In a frame the body is one value.
  if (hasTooManyValues(stored)) return null;
  let value: { __bq_frame?: unknown; headers?: unknown; body?: unknown };
  try {
    value = JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(stored));
  } catch {
    return null;
  }
  const { __bq_frame: mark, headers, body } = value;
  // UTF-8 cannot encode a lone surrogate, so no publisher framed such a body.
  if (!mark || typeof body !== "string" || !body.isWellFormed()) return null;
  return {
    body: new TextEncoder().encode(body),
    headers: Array.isArray(headers) ? NO_HEADERS : Object.freeze(sanitizeHeaders(headers as null)),
  };
}

/** Searches for the frame's mark. The byte at the end of each try says how far the next one may skip. */
function containsMark(bytes: Uint8Array): boolean {
  for (let end = MARK.length - 1; end < bytes.length; end += SKIPS[bytes[end]!]!) {
    let back = 0;
    while (back < MARK.length && bytes[end - back] === MARK[MARK.length - 1 - back]) back++;
    if (back === MARK.length) return true;
  }
  return false;
}

const ZERO = 0x30;
const NINE = 0x39;

const COUNT_MARK = ',"attempts":';
const CLOSE_BRACE = 0x7d;

/** Returns true when a body ends in `,"attempts":N}`, as every envelope of the codec does. */
export function endsInCount(body: Uint8Array): boolean {
  const last = body.length - 1;
  let start = last;
  while (isDigit(body[start - 1])) start--;
  if (start === last || body[last] !== CLOSE_BRACE) return false;
  for (let at = 0; at < COUNT_MARK.length; at++) {
    if (body[start - COUNT_MARK.length + at] !== COUNT_MARK.charCodeAt(at)) return false;
  }
  return true;
}

/**
 * Lowers the attempts at the end of a member by one, in place if the length stays the same.
 *
 * @param member It ends in `"attempts":N}` with N of at least 1. The caller owns the bytes.
 * @returns The job.
 */
export function lowered(member: Uint8Array): Uint8Array {
  let digit = member.length - 2;
  for (; member[digit] === ZERO; digit--) member[digit] = NINE;
  member[digit]!--;
  // 100 becomes 99.
  const first = member[digit] === ZERO && digit < member.length - 2 && !isDigit(member[digit - 1]);
  if (!first) return member;
  const job = new Uint8Array(member.length - 1);
  job.set(member.subarray(0, digit));
  job.set(member.subarray(digit + 1), digit);
  return job;
}

function isDigit(byte: number | undefined): boolean {
  return byte !== undefined && byte >= ZERO && byte <= NINE;
}
