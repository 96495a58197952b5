/**
 * A fast path of `reading.ts` for envelopes that differ from the canonical compact form, for
 * example in their extensions, whitespace, escapes or field order.
 *
 * The contract requires a type check of every occurrence of a known field, and judges numbers by
 * their text. `layout.ts` does that exactly, but has to scan all of `data`. To avoid the scan:
 *
 * 1. `cutOf` guesses the _cut_: where `data` begins and ends.
 * 2. `parseAround` parses the rest of the envelope, and checks the types of the parsed values.
 * 3. The caller parses `data` separately, which confirms the guess.
 *
 * If a step fails, the caller falls back to the exact check. Contract: C46, C65.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { type Kinds, kindsInside, ROOT_KINDS } from "./layout.ts";
import { endOfContainer, nestsTooDeep, skipSpace } from "./scan.ts";

/** The position of `data` in a body's text. It is only a guess until that range has been parsed. */
export interface Cut {
  /** The index of the opening brace of `data`. */
  readonly dataStart: number;
  /** The number of characters after the closing brace of `data`. */
  readonly dataTail: number;
}

const DATA_KEY_PATTERN = /[^\\]"data"\s*:\s*\{/g;
/** With more text than this outside `data`, the fast path would gain nothing. */
const MAX_LENGTH_OUTSIDE_DATA = 16_384;

const QUOTE = 0x22;

/**
 * Guesses the cut by matching braces, even those inside strings. Returns null if it finds no `data`
 * object, or if too much text lies outside it.
 */
export function cutOf(text: string): Cut | null {
  DATA_KEY_PATTERN.lastIndex = 0;
  if (!DATA_KEY_PATTERN.test(text)) return null;
  const dataStart = DATA_KEY_PATTERN.lastIndex - 1;
  let close = dataStart;
  // Advance `close` by one closing brace for each opening brace that comes before it.
  for (let open = dataStart; open >= 0 && open <= close; open = text.indexOf("{", open + 1)) {
    close = text.indexOf("}", close + 1);
    if (close < 0) return null;
  }
  const dataTail = text.length - close - 1;
  return dataStart + dataTail > MAX_LENGTH_OUTSIDE_DATA ? null : { dataStart, dataTail };
}

/**
 * Parses an envelope without its `data`, which is null in the result.
 *
 * @returns The envelope, or null unless it is certain that the cut is at the top level and that
 *   every known field has the required type.
 * @throws {SyntaxError} if the text around the cut is not JSON.
 */
export function parseAround(text: string, cut: Cut): Record<string, unknown> | null {
  const head = text.slice(0, cut.dataStart);
  const isHeadFlat = !head.includes("{", 1);
  // The cut could be a nested `data` key. It is at the top level if one brace closes the head.
  if (!isHeadFlat && endOfContainer(`${head}}`, 0, MAX_NESTING) !== head.length + 1) return null;
  const rest = `${head}null${text.slice(text.length - cut.dataTail)}`;
  if (rest[skipSpace(rest, 0)] !== "{" || nestsTooDeep(rest, MAX_NESTING)) return null;
  const parsed = JSON.parse(rest) as Record<string, unknown>;
  // `JSON.parse` hides a duplicate key, and an integer that is written as `1.0`. To detect both,
  // count _marks_: one per object member, plus one if its value is a number with a fraction.
  // Either problem gives the text more marks than the parsed value.
  return countMarksInValue(parsed, ROOT_KINDS) === countMarksInText(rest) ? parsed : null;
}

/**
 * Counts the marks in JSON text, where an exponent counts like a fraction. A string that contains
 * `":` can inflate the count, which only causes a fallback.
 */
function countMarksInText(text: string): number {
  let marks = 0;
  for (let colon = text.indexOf(":"); colon >= 0; colon = text.indexOf(":", colon + 1)) {
    let index = colon - 1;
    while (text.charCodeAt(index) <= 0x20) index--;
    if (text.charCodeAt(index) !== QUOTE) continue;
    marks++;
    index = skipSpace(text, colon + 1);
    let code = text.charCodeAt(index);
    while (code === 0x2d || (code >= 0x30 && code <= 0x39)) code = text.charCodeAt(++index);
    // After any sign and digits, look for `.`, `e` or `E`. No JSON value begins with one of these.
    if (code === 0x2e || (code | 0x20) === 0x65) marks++;
  }
  return marks;
}

/** Counts the marks in a parsed value. Returns NaN if a known field may have the wrong type. */
function countMarksInValue(container: object, kinds: Kinds | undefined): number {
  const markPerEntry = Array.isArray(container) ? 0 : 1;
  let marks = 0;
  for (const name of Object.keys(container)) {
    const value = (container as Record<string, unknown>)[name];
    const kind = kinds?.get(name);
    marks += markPerEntry;
    if (value === null) continue;
    if (typeof value === "object") {
      if (kind !== undefined && (kind !== "an object" || Array.isArray(value))) return NaN;
      marks += countMarksInValue(value, kind && kindsInside(name));
    } else if (kind === undefined) {
      if (typeof value === "number" && value % 1) marks += markPerEntry;
    } else if (
      kind !==
        (typeof value === "string" ? "a string" : Number.isSafeInteger(value) && "a 64-bit integer")
    ) return NaN;
  }
  return marks;
}
