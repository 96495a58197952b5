/**
 * Validates and escapes a body piece by piece. A poison message can be of any size, and `poison.ts`
 * must build its dead letter without holding the whole body as one string or one parsed value.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { decodeUtf8, encodeUtf8 } from "./text.ts";

const PIECE_BYTES = 262_144;
/** A longer piece fails the check. Only a huge key, number or run of whitespace can cause that. */
const MAX_PIECE_BYTES = 16_777_216;

const QUOTE = 0x22;
const COMMA = 0x2c;
const COLON = 0x3a;
const BACKSLASH = 0x5c;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

/**
 * Splits a JSON body into pieces, and checks each piece as a JSON document of its own.
 *
 * A split can fall at a comma or inside a string value. Each piece is wrapped in the objects and
 * arrays that are open at that point, with placeholder keys and values. For example, `{"a":[1,2]}`
 * splits into `{"a":[1,0]}` and `{"":[0,2]}`. So all pieces are valid JSON only if the body is, and
 * each top-level key of the body is a top-level key of some piece.
 *
 * @param accepts Checks the text of one piece. A small body is passed unchanged as a single piece.
 * @param pieceBytes A piece ends at the first possible split after it reaches this size.
 * @returns True if the body is valid UTF-8 and every piece is accepted.
 */
export function everyPiece(
  body: Uint8Array,
  accepts: (text: string) => boolean,
  pieceBytes: number = PIECE_BYTES,
): boolean {
  /** The enclosing containers, outermost first: true for an object, false for an array. */
  const containers: boolean[] = [];
  let [prefix, start] = ["", 0];
  const checkPiece = (end: number, suffix: string): boolean => {
    const text = end - start > MAX_PIECE_BYTES ? null : decodeUtf8(body.subarray(start, end));
    return text !== null && accepts(prefix + text + suffix);
  };
  let [inString, isKey, lastNonSpace, escapeEnd] = [false, false, 0, 0];
  for (let index = 0; index < body.length; index++) {
    const byte = body[index]!;
    // Never split inside a key, an escape sequence or a multi-byte character.
    const canSplit = inString
      ? !isKey && index >= escapeEnd && (byte & 0xc0) !== 0x80
      : byte === COMMA && containers.length > 0;
    if (canSplit && index - start >= pieceBytes) {
      // Both pieces include the comma, so that each validates the text on its own side.
      const placeholder = inString ? '"' : containers.at(-1) ? ',"":0' : ",0";
      const closers = containers.reduce((text, isObject) => (isObject ? "}" : "]") + text, "");
      if (!checkPiece(index, placeholder + closers)) return false;
      prefix = containers.map((isObject) => isObject ? '{"":' : "[").join("") +
        (inString ? '"' : "0");
      start = index;
    }
    // Track strings and nesting. Setting bit 0x20 maps `[` and `]` to `{` and `}`.
    if (inString) {
      if (index < escapeEnd) continue;
      if (byte === BACKSLASH) escapeEnd = index + escapeLength(body, index);
      inString = byte !== QUOTE;
    } else if (byte === QUOTE) {
      inString = true;
      isKey = containers.at(-1) === true && lastNonSpace !== COLON;
    } else if ((byte | 0x20) === CLOSE_OBJECT) containers.pop();
    else if ((byte | 0x20) === OPEN_OBJECT && containers.push(byte === OPEN_OBJECT) > MAX_NESTING) {
      return false;
    }
    if (byte > 0x20) lastNonSpace = byte;
  }
  return checkPiece(body.length, "");
}

/** Returns the length of the escape at `index`. An escaped surrogate pair counts as one escape. */
function escapeLength(body: Uint8Array, index: number): number {
  if (body[index + 1] !== 0x75) return 2;
  return /d[89ab]/i.test(String.fromCharCode(body[index + 2]!, body[index + 3]!)) ? 12 : 6;
}

/**
 * Escapes a body for use inside a JSON string, without the enclosing quotes.
 *
 * @param body The body.
 * @returns The escaped bytes in consecutive parts, or null if the body is not valid UTF-8.
 * @internal Exported for the packages of this library.
 */
export function escapedParts(body: Uint8Array): Uint8Array[] | null {
  const parts: Uint8Array[] = [];
  for (let start = 0, end = 0; start < body.length; start = end) {
    end = start + PIECE_BYTES;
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
