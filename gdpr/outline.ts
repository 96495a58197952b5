/**
 * Finds the marked values in a new message's body without decoding the rest of its data.
 *
 * An _outline_ has the shape of the payload along every path that may lead to a mark, so
 * `markedValues` and the checks of shapes treat it as they would the payload. A marked value is a
 * `Span` of the body, and a value that leads to no mark is `null`.
 *
 * The body must come from the publisher's encoder: valid JSON, without whitespace or repeated names.
 *
 * @module
 */

import { joinParts } from "../core/pieces.ts";
import { decodeUtf8Lossy } from "../core/text.ts";
import type { PayloadPosition } from "./places.ts";

const QUOTE = 0x22;
const COMMA = 0x2c;
const OPEN_BRACKET = 0x5b;
const BACKSLASH = 0x5c;
const CLOSE_BRACKET = 0x5d;
const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;
const MAX_ASCII = 0x7f;

/** The position of a value's JSON text in a body. `end` is exclusive. */
export interface Span {
  readonly start: number;
  readonly end: number;
}

export interface Replacement extends Span {
  readonly json: string;
}

/** Returns the outline of a body's `data`, whose place is `root`. */
export function outlineOf(body: Uint8Array, root: PayloadPosition): unknown {
  return new OutlineReader(body).readData(root);
}

/** Returns a copy of a body with some spans replaced. The spans must not overlap. */
export function replaceSpans(body: Uint8Array, replacements: readonly Replacement[]): Uint8Array {
  const pieces: (Uint8Array | string)[] = [];
  let offset = 0;
  for (const { start, end, json } of replacements.toSorted((a, b) => a.start - b.start)) {
    pieces.push(body.subarray(offset, start), json);
    offset = end;
  }
  pieces.push(body.subarray(offset));
  return joinParts(pieces);
}

/** Each method starts at the first byte of what it reads, and stops just after the last. */
class OutlineReader {
  readonly #body: Uint8Array;
  #index = 0;

  constructor(body: Uint8Array) {
    this.#body = body;
  }

  readData(root: PayloadPosition): unknown {
    while (this.#stepToChild() && this.#readName() !== "data") this.#skipValue();
    return this.#readContents(root);
  }

  #readValue(place: PayloadPosition | undefined): unknown {
    if (place !== undefined && !place.marked) return this.#readContents(place);
    const start = this.#skipValue();
    return place === undefined ? null : { start, end: this.#index } satisfies Span;
  }

  #readContents(place: PayloadPosition): unknown {
    const firstByte = this.#body[this.#index];
    if (firstByte === OPEN_BRACKET) {
      const items: unknown[] = [];
      while (this.#stepToChild()) items.push(this.#readValue(place.item(items.length)));
      return items;
    }
    if (firstByte !== OPEN_BRACE) return this.#parseFrom(this.#skipValue());
    // Without a prototype, `__proto__` is a name like any other.
    const members: Record<string, unknown> = Object.create(null);
    while (this.#stepToChild()) {
      const name = this.#readName();
      members[name] = this.#readValue(place.member(name));
    }
    return members;
  }

  /** Steps over an opening bracket or a comma. At the container's end, leaves it and is false. */
  #stepToChild(): boolean {
    if (isClosing(this.#body[this.#index++])) return false;
    const isEmpty = isClosing(this.#body[this.#index]);
    if (isEmpty) this.#index++;
    return !isEmpty;
  }

  /** Reads a member's name and its colon. */
  #readName(): string {
    const start = this.#index;
    this.#index = endOfString(this.#body, start);
    const name = plainAscii(this.#body, start + 1, this.#index - 1) ?? this.#parseFrom(start);
    this.#index++;
    return name as string;
  }

  /** Returns the index at which the value started. */
  #skipValue(): number {
    const start = this.#index;
    this.#index = endOfValue(this.#body, start);
    return start;
  }

  #parseFrom(start: number): unknown {
    return JSON.parse(decodeUtf8Lossy(this.#body.subarray(start, this.#index)));
  }
}

function isClosing(byte: number | undefined): boolean {
  return byte === CLOSE_BRACE || byte === CLOSE_BRACKET;
}

/** Returns the index of the comma or closing bracket that follows the value at `index`. */
function endOfValue(body: Uint8Array, index: number): number {
  for (let depth = 0; index < body.length;) {
    const byte = body[index];
    if (byte === QUOTE) {
      index = endOfString(body, index);
      continue;
    }
    if (byte === OPEN_BRACE || byte === OPEN_BRACKET) depth++;
    else if (isClosing(byte) ? depth-- === 0 : byte === COMMA && depth === 0) break;
    index++;
  }
  return index;
}

/** Returns the index after the closing quote of the string at `index`. */
function endOfString(body: Uint8Array, index: number): number {
  for (index++; index < body.length; index++) {
    const byte = body[index];
    if (byte === QUOTE) break;
    if (byte === BACKSLASH) index++;
  }
  return index + 1;
}

/** Decodes ASCII without escapes, or returns undefined. A `TextDecoder` is slow for short names. */
function plainAscii(body: Uint8Array, start: number, end: number): string | undefined {
  let text = "";
  for (let index = start; index < end; index++) {
    const byte = body[index]!;
    if (byte > MAX_ASCII || byte === BACKSLASH) return undefined;
    text += String.fromCharCode(byte);
  }
  return text;
}
