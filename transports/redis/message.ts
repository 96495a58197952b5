/**
 * Converts between message bodies and the values that Redis stores, in both storage layouts:
 *
 * - `legacy`: a list element has no room for headers, so a message with headers is wrapped in a
 *   JSON _frame_, `{"__bq_frame":1,"headers":{…},"body":"…"}`. Other messages are stored _bare_.
 * - `zset`: an in-flight message is a _member_ of a sorted set, usually with the `attempts` field
 *   of its JSON body incremented. `decrementAttempts` undoes that increment.
 *
 * The functions do no I/O and use only web-standard APIs.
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

export interface Unframed {
  readonly body: Uint8Array;
  /** The headers; empty for a bare body. */
  readonly headers: Readonly<Record<string, string>>;
}

const FRAME_KEY = /* @__PURE__ */ (/* @__PURE__ */ new TextEncoder()).encode('"__bq_frame"');
const OPEN_BRACE = 0x7b;
/** The skip table of `containsFrameKey`: how far the search may advance after each byte value. */
const SKIP_BY_BYTE = /* @__PURE__ */ Uint8Array.from(
  { length: 256 },
  (_, byte) => FRAME_KEY.length - 1 - FRAME_KEY.lastIndexOf(byte, -2),
);
/**
 * A larger body, such as an oversized message's dead letter, is escaped as bytes instead of being
 * decoded, so that no huge string is created on the JavaScript heap.
 */
const MAX_DECODED_BYTES = 4_194_304;

/**
 * Wraps a body and its headers in a frame. Returns `body` itself if there are no usable headers, or
 * if the body is not valid UTF-8. Contract: R80, G6.
 */
export function frame(
  body: Uint8Array,
  headers: Readonly<Record<string, string>> | undefined,
): Uint8Array {
  const safeHeaders = sanitizeHeaders(headers);
  if (Object.keys(safeHeaders).length === 0) return body;
  if (body.length > MAX_DECODED_BYTES) {
    const escapedBody = escapedParts(body);
    const framePrefix = `{"__bq_frame":1,"headers":${JSON.stringify(safeHeaders)},"body":"`;
    return escapedBody === null ? body : joinParts([framePrefix, ...escapedBody, '"}']);
  }
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(body);
  } catch {
    return body;
  }
  return new TextEncoder().encode(
    JSON.stringify({ __bq_frame: 1, headers: safeHeaders, body: text }),
  );
}

/**
 * Splits a list element into body and headers. An element that is not a valid frame is a bare body,
 * and is returned without copying. Contract: R81.
 */
export function unframe(stored: Uint8Array): Unframed {
  return (stored[0] === OPEN_BRACE && containsFrameKey(stored) ? parseFrame(stored) : null) ??
    { body: stored, headers: NO_HEADERS };
}

function parseFrame(stored: Uint8Array): Unframed | null {
  // A frame holds its body as one string, so JSON that exceeds the limit on values is not a frame.
  if (hasTooManyValues(stored)) return null;
  let parsed: { __bq_frame?: unknown; headers?: unknown; body?: unknown };
  try {
    parsed = JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(stored));
  } catch {
    return null;
  }
  const { __bq_frame: frameMarker, headers, body } = parsed;
  // UTF-8 cannot encode a lone surrogate, so no publisher framed such a body.
  if (!frameMarker || typeof body !== "string" || !body.isWellFormed()) return null;
  return {
    body: new TextEncoder().encode(body),
    headers: Array.isArray(headers) ? NO_HEADERS : Object.freeze(sanitizeHeaders(headers as null)),
  };
}

/** Searches for `FRAME_KEY` with the Boyer-Moore-Horspool algorithm. */
function containsFrameKey(bytes: Uint8Array): boolean {
  for (let end = FRAME_KEY.length - 1; end < bytes.length; end += SKIP_BY_BYTE[bytes[end]!]!) {
    let matchedBytes = 0;
    while (
      matchedBytes < FRAME_KEY.length &&
      bytes[end - matchedBytes] === FRAME_KEY[FRAME_KEY.length - 1 - matchedBytes]
    ) matchedBytes++;
    if (matchedBytes === FRAME_KEY.length) return true;
  }
  return false;
}

const DIGIT_ZERO = 0x30;
const DIGIT_NINE = 0x39;

const ATTEMPTS_KEY = ',"attempts":';
const CLOSE_BRACE = 0x7d;

/** Returns true if a body ends in `,"attempts":N}`, like every envelope from our codec. */
export function endsInAttempts(body: Uint8Array): boolean {
  const lastIndex = body.length - 1;
  let digitsStart = lastIndex;
  while (isDigit(body[digitsStart - 1])) digitsStart--;
  if (digitsStart === lastIndex || body[lastIndex] !== CLOSE_BRACE) return false;
  for (let i = 0; i < ATTEMPTS_KEY.length; i++) {
    if (body[digitsStart - ATTEMPTS_KEY.length + i] !== ATTEMPTS_KEY.charCodeAt(i)) return false;
  }
  return true;
}

/**
 * Returns the original body of a member, by decrementing the `attempts` at its end. The member is
 * modified in place, and the result is a copy only if the number loses a digit.
 *
 * @param member Must end in `"attempts":N}` with N of at least 1. The caller must own the bytes.
 */
export function decrementAttempts(member: Uint8Array): Uint8Array {
  // Subtract 1 from the digits before the closing brace, borrowing from the left at each 0.
  let index = member.length - 2;
  for (; member[index] === DIGIT_ZERO; index--) member[index] = DIGIT_NINE;
  member[index]!--;
  // A borrow can leave a leading zero, which must be removed: 100 becomes 099, and then 99.
  const hasLeadingZero = member[index] === DIGIT_ZERO && index < member.length - 2 &&
    !isDigit(member[index - 1]);
  if (!hasLeadingZero) return member;
  const shortened = new Uint8Array(member.length - 1);
  shortened.set(member.subarray(0, index));
  shortened.set(member.subarray(index + 1), index);
  return shortened;
}

function isDigit(byte: number | undefined): boolean {
  return byte !== undefined && byte >= DIGIT_ZERO && byte <= DIGIT_NINE;
}
