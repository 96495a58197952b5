/**
 * Validates and escapes a body piece by piece. A poison (unreadable) message can be of any size, so
 * `poison.ts` must build its dead letter without holding the whole body as one string or value.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { decodeUtf8, encodeUtf8 } from "./text.ts";

const TARGET_PIECE_BYTES = 262_144;
/** A longer piece fails the check. Only a huge key, number or run of whitespace can cause that. */
const MAX_PIECE_BYTES = 16_777_216;

const QUOTE = 0x22;
const COMMA = 0x2c;
const COLON = 0x3a;
const BACKSLASH = 0x5c;
const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;

/**
 * Splits a JSON body into pieces, and checks each piece as a JSON document of its own.
 *
 * A split can fall at a comma or inside a string value. Each piece is wrapped in the objects and
 * arrays that are open at that point, with placeholder keys and values. For example, `{"a":[1,2]}`
 * splits into `{"a":[1,0]}` and `{"":[0,2]}`. So all pieces are valid JSON only if the body is, and
 * each top-level key of the body is a top-level key of some piece.
 *
 * @param acceptsPiece Checks the text of one piece. A small body is passed whole and unchanged.
 * @param pieceBytes A piece ends at the first possible split after it reaches this size.
 * @returns True if the body is valid UTF-8 and every piece is accepted.
 */
export function everyPiece(
  body: Uint8Array,
  acceptsPiece: (text: string) => boolean,
  pieceBytes: number = TARGET_PIECE_BYTES,
): boolean {
  /** The enclosing containers, outermost first: true for an object, false for an array. */
  const containers: boolean[] = [];
  // `piecePrefix` reopens the containers, and any string, that the last split interrupted.
  let piecePrefix = "";
  let pieceStart = 0;
  const checkPiece = (end: number, suffix: string): boolean => {
    const text = end - pieceStart > MAX_PIECE_BYTES
      ? null
      : decodeUtf8(body.subarray(pieceStart, end));
    return text !== null && acceptsPiece(piecePrefix + text + suffix);
  };
  let inString = false;
  let isKey = false;
  let lastNonSpaceByte = 0;
  let escapeEnd = 0;
  for (let index = 0; index < body.length; index++) {
    const byte = body[index]!;
    // Never split inside a key, an escape sequence or a character (`10xxxxxx` continues one).
    const canSplit = inString
      ? !isKey && index >= escapeEnd && (byte & 0xc0) !== 0x80
      : byte === COMMA && containers.length > 0;
    if (canSplit && index - pieceStart >= pieceBytes) {
      // Finish this piece by closing the string, or by adding a comma and a placeholder value. The
      // next piece begins with a placeholder and the real comma, so both sides of it are checked.
      const placeholder = inString ? '"' : containers.at(-1) ? ',"":0' : ",0";
      const closers = containers.reduce((text, isObject) => (isObject ? "}" : "]") + text, "");
      if (!checkPiece(index, placeholder + closers)) return false;
      piecePrefix = containers.map((isObject) => isObject ? '{"":' : "[").join("") +
        (inString ? '"' : "0");
      pieceStart = index;
    }
    // Track strings and nesting. Setting bit 0x20 maps `[` and `]` to `{` and `}`.
    if (inString) {
      if (index < escapeEnd) continue;
      if (byte === BACKSLASH) escapeEnd = index + escapeLength(body, index);
      inString = byte !== QUOTE;
    } else if (byte === QUOTE) {
      inString = true;
      isKey = containers.at(-1) === true && lastNonSpaceByte !== COLON;
    } else if ((byte | 0x20) === CLOSE_BRACE) containers.pop();
    else if ((byte | 0x20) === OPEN_BRACE) {
      containers.push(byte === OPEN_BRACE);
      if (containers.length > MAX_NESTING) return false;
    }
    if (byte > 0x20) lastNonSpaceByte = byte;
  }
  return checkPiece(body.length, "");
}

/**
 * Returns the length of the escape at `index`: 2 unless it is `\u`, 6 for `\uXXXX`, and 12 if that
 * is a high surrogate (D800 to DBFF), so that a surrogate pair is never split.
 */
function escapeLength(body: Uint8Array, index: number): number {
  if (body[index + 1] !== 0x75) return 2;
  return /d[89ab]/i.test(String.fromCharCode(body[index + 2]!, body[index + 3]!)) ? 12 : 6;
}

/**
 * Escapes a body for use inside a JSON string, without the enclosing quotes.
 *
 * @param body Any bytes. They need not be JSON.
 * @returns The escaped bytes in consecutive parts, or null if the body is not valid UTF-8.
 * @internal Exported for the packages of this library.
 */
export function escapedParts(body: Uint8Array): Uint8Array[] | null {
  const parts: Uint8Array[] = [];
  for (let start = 0, end = 0; start < body.length; start = end) {
    end = start + TARGET_PIECE_BYTES;
    // Move past any UTF-8 continuation bytes, of which a character has at most three.
    for (let maxExtra = 3; maxExtra > 0 && (body[end]! & 0xc0) === 0x80; maxExtra--) end++;
    const text = decodeUtf8(body.subarray(start, end));
    if (text === null) return null;
    parts.push(encodeUtf8(JSON.stringify(text).slice(1, -1)));
  }
  return parts;
}

/**
 * Concatenates byte arrays and strings into one body. Strings are encoded as UTF-8.
 *
 * @internal Exported for the packages of this library.
 */
export function joinParts(parts: readonly (Uint8Array | string)[]): Uint8Array<ArrayBuffer> {
  const bytes = parts.map((part) => typeof part === "string" ? encodeUtf8(part) : part);
  const joined = new Uint8Array(bytes.reduce((length, part) => length + part.length, 0));
  let offset = 0;
  for (const part of bytes) {
    joined.set(part, offset);
    offset += part.length;
  }
  return joined;
}
