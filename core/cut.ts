/**
 * A fast path of `reading.ts` for envelopes that differ from the encoder's basic compact layout,
 * for example because of their extensions, whitespace, escapes or field order.
 *
 * The wire contract requires a type check of every occurrence of a known field, and forbids `1.0`
 * for an integer. `layout.ts` checks that exactly, but has to scan all of `data`. To avoid that:
 *
 * 1. `guessCut` guesses the _cut_: where `data` begins and ends.
 * 2. `parseWithoutData` parses the rest of the envelope, and checks the types of the parsed values.
 * 3. The caller parses `data` separately, which confirms the guess.
 *
 * If a step fails, the caller falls back to the exact check. Contract: C46, C65.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { type FieldTypes, ROOT_TYPES, typesInside } from "./layout.ts";
import { endOfContainer, nestsTooDeep, skipSpace } from "./scan.ts";

/** The position of `data` in a body's text. It is only a guess until that range has been parsed. */
export interface Cut {
  /** The index of the opening brace of `data`. */
  readonly dataStart: number;
  /** The number of characters after the closing brace of `data`. */
  readonly dataTail: number;
}

/** Matches the key `"data"` and its opening brace, unless the first quote is escaped. */
const DATA_KEY_PATTERN = /[^\\]"data"\s*:\s*\{/g;
/** With more text than this outside `data`, the fast path would gain nothing. */
const MAX_LENGTH_OUTSIDE_DATA = 16_384;

const QUOTE = 0x22;

/**
 * Guesses the cut by matching braces, even those inside strings. Returns null if it finds no `data`
 * object, or if too much text lies outside it.
 */
export function guessCut(text: string): Cut | null {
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
 * Parses an envelope's _skeleton_: its text with `null` in place of `data`.
 *
 * @returns The envelope, or null unless it is certain that the cut is at the top level and that
 *   every known field has the required type.
 * @throws {SyntaxError} if the text around the cut is not JSON.
 */
export function parseWithoutData(text: string, cut: Cut): Record<string, unknown> | null {
  const head = text.slice(0, cut.dataStart);
  const isHeadFlat = !head.includes("{", 1);
  // The guess may have found a nested `data` key. The key is at the top level if appending one `}`
  // turns `head`, the text before the cut, into a complete object.
  if (!isHeadFlat && endOfContainer(`${head}}`, 0, MAX_NESTING) !== head.length + 1) return null;
  const skeleton = `${head}null${text.slice(text.length - cut.dataTail)}`;
  if (skeleton[skipSpace(skeleton, 0)] !== "{" || nestsTooDeep(skeleton, MAX_NESTING)) return null;
  const parsed = JSON.parse(skeleton) as Record<string, unknown>;
  // `JSON.parse` hides a duplicate key, and an integer that is written as `1.0`. To detect both,
  // count _marks_ in the text and in the parsed value: one per object member, plus one if its value
  // is a number with a fraction. Parsing loses a mark in either case, so the counts then differ.
  return countMarksInValue(parsed, ROOT_TYPES) === countMarksInText(skeleton) ? parsed : null;
}

/**
 * Counts the marks in JSON text, where an exponent counts like a fraction. A string that contains
 * `":` can inflate the count, which only causes a fallback.
 */
function countMarksInText(text: string): number {
  let marks = 0;
  for (let colon = text.indexOf(":"); colon >= 0; colon = text.indexOf(":", colon + 1)) {
    // A colon belongs to a member if a quote precedes it, ignoring whitespace.
    let index = colon - 1;
    while (text.charCodeAt(index) <= 0x20) index--;
    if (text.charCodeAt(index) !== QUOTE) continue;
    marks++;
    index = skipSpace(text, colon + 1);
    let code = text.charCodeAt(index);
    // Skip any `-` and digits, then look for `.`, `e` or `E`. No JSON value begins with those.
    while (code === 0x2d || (code >= 0x30 && code <= 0x39)) code = text.charCodeAt(++index);
    if (code === 0x2e || (code | 0x20) === 0x65) marks++;
  }
  return marks;
}

/**
 * Counts the marks in a parsed value, and checks the types of its known fields along the way. If a
 * type may be wrong, it returns NaN, which makes the total unequal to any count.
 */
function countMarksInValue(container: object, fieldTypes: FieldTypes | undefined): number {
  const marksPerMember = Array.isArray(container) ? 0 : 1;
  let marks = 0;
  for (const name of Object.keys(container)) {
    const value = (container as Record<string, unknown>)[name];
    const expected = fieldTypes?.get(name);
    marks += marksPerMember;
    if (value === null) continue;
    if (typeof value === "object") {
      if (expected !== undefined && (expected !== "an object" || Array.isArray(value))) return NaN;
      marks += countMarksInValue(value, expected && typesInside(name));
    } else if (expected === undefined) {
      if (typeof value === "number" && value % 1) marks += marksPerMember;
    } else if (
      expected !==
        (typeof value === "string" ? "a string" : Number.isSafeInteger(value) && "a 64-bit integer")
    ) return NaN;
  }
  return marks;
}
