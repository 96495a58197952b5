/**
 * Finds the numbers in JSON text that `JSON.parse` cannot represent faithfully:
 *
 * - A number that _overflows_ a double, such as `1e400`. Inside `data`, it makes the body invalid.
 * - A _long integer_, beyond 2^53. It is rounded unless `parseExactly` reads it as a `bigint`.
 *
 * Both are rare, so quick tests (`may…`) rule them out first. These tests also see digits inside
 * strings, so a positive result needs an exact scan to confirm it. Contract: C69, C70.
 *
 * A number that underflows, such as `1e-400`, is not reported, and is read as 0.
 *
 * @module
 */

import { BIGINT_MARK, SOURCE_LANG } from "./contract.ts";
import { endOfString } from "./scan.ts";
import { orUndefined } from "./thrown.ts";

/**
 * Matches the start of an exponent that may have three digits. Without such an exponent, only a
 * very long number overflows. The pattern has a fixed length, which engines search fastest.
 */
const LONG_EXPONENT_PATTERN = /[0-9][eE][+0-9][0-9][0-9]/g;

/** A number with fewer digits than this, and an exponent below 100, is always finite. */
const MIN_OVERFLOW_DIGITS = 200;

/** The number of digits in 2^53. A larger integer has more, or as many and starts with a 9. */
const LONG_INTEGER_DIGITS = 16;

const QUOTE = 0x22;
const PLUS = 0x2b;
const MINUS = 0x2d;
const DOT = 0x2e;
const ZERO = 0x30;
const NINE = 0x39;
const UPPER_E = 0x45;
const LOWER_E = 0x65;

/** Tests a number literal, which begins at the position `start` of its text. */
type LiteralPredicate = (literal: string, start: number) => boolean;

const isInfinite = (literal: string): boolean => Math.abs(Number(literal)) === Infinity;

const isLongInteger = (literal: string): boolean =>
  Math.abs(Number(literal)) > Number.MAX_SAFE_INTEGER && /^-?[0-9]+$/.test(literal);

/** Returns true when a JSON text contains a number that is not a finite double. */
export function overflows(text: string): boolean {
  return mayOverflow(text) && someLargeLiteral(text, isInfinite);
}

/** Returns true when a JSON text contains an integer beyond 2^53. */
export function holdsLongInteger(text: string): boolean {
  return someLargeLiteral(text, isLongInteger);
}

/** Returns true if the nearest number is written with the same digits as `integer`. */
export function printsAlike(integer: bigint): boolean {
  return String(Number(integer)) === String(integer);
}

/** Quick test for a number that overflows. It has false positives, but no false negatives. */
function mayOverflow(text: string): boolean {
  LONG_EXPONENT_PATTERN.lastIndex = 0;
  while (LONG_EXPONENT_PATTERN.test(text)) {
    let start = LONG_EXPONENT_PATTERN.lastIndex;
    let end = start;
    while (isNumberChar(text.charCodeAt(start - 1))) start--;
    while (isNumberChar(text.charCodeAt(end))) end++;
    // Text such as `3e456` inside a UUID is not a number, since no JSON delimiters surround it.
    const isLiteral = isDelimiter(text.charCodeAt(start - 1)) && isDelimiter(text.charCodeAt(end));
    if (isLiteral && isInfinite(text.slice(start, end))) return true;
    LONG_EXPONENT_PATTERN.lastIndex = end;
  }
  return hasLongDigitRun(text);
}

/** Returns true if a text has a run of digits that may overflow even without a long exponent. */
function hasLongDigitRun(text: string): boolean {
  // Sample one character in every `MIN_OVERFLOW_DIGITS`. A run that long must include a sample.
  for (let index = MIN_OVERFLOW_DIGITS - 1; index < text.length; index += MIN_OVERFLOW_DIGITS) {
    if (!isDigit(text.charCodeAt(index))) continue;
    let start = index;
    while (isDigit(text.charCodeAt(start - 1))) start--;
    while (isDigit(text.charCodeAt(index))) index++;
    if (index - start >= MIN_OVERFLOW_DIGITS) return true;
  }
  return false;
}

/** Quick test for an integer beyond 2^53. It has false positives, but no false negatives. */
export function mayHoldLongInteger(body: Uint8Array | string): boolean {
  return typeof body === "string"
    ? hasLongIntegerRun(body.length, (index) => body.charCodeAt(index))
    : hasLongIntegerRun(body.length, (index) => body[index]);
}

/** Checks only every 16th character for a digit, because a run of 16 digits must include one. */
function hasLongIntegerRun(length: number, codeAt: (index: number) => number | undefined): boolean {
  const halfRun = LONG_INTEGER_DIGITS / 2;
  for (let index = LONG_INTEGER_DIGITS - 1; index < length; index += LONG_INTEGER_DIGITS) {
    if (!isDigit(codeAt(index))) continue;
    // A run of 16 digits extends at least 8 characters to one side of the sample.
    if (!isDigit(codeAt(index - halfRun)) && !isDigit(codeAt(index + halfRun))) continue;
    let start = index;
    let end = index + 1;
    while (isDigit(codeAt(start - 1))) start--;
    while (isDigit(codeAt(end))) end++;
    if (
      end - start > LONG_INTEGER_DIGITS ||
      (end - start === LONG_INTEGER_DIGITS && codeAt(start) === NINE)
    ) {
      const previous = codeAt(start - 1);
      if ((previous === MINUS || isDelimiter(previous)) && isDelimiter(codeAt(end))) return true;
    }
    index = end - 1;
  }
  return false;
}

/**
 * Returns true if any number literal in a JSON text satisfies the predicate. Skips strings, and
 * literals that cannot reach 2^53 because they are short and have no exponent.
 */
function someLargeLiteral(text: string, predicate: LiteralPredicate): boolean {
  for (let index = 0; index < text.length; index++) {
    const code = text.charCodeAt(index);
    if (code === QUOTE) {
      index = endOfString(text, index) - 1;
      // A negative index means that the string is unterminated.
      if (index < 0) return false;
    } else if (code === MINUS || isDigit(code)) {
      const start = index;
      let hasExponent = false;
      for (let next = code; isNumberChar(next); next = text.charCodeAt(++index)) {
        hasExponent ||= next === LOWER_E || next === UPPER_E;
      }
      const mayBeLarge = hasExponent || index - start >= LONG_INTEGER_DIGITS;
      if (mayBeLarge && predicate(text.slice(start, index), start)) return true;
      index--;
    }
  }
  return false;
}

function isDigit(code: number | undefined): boolean {
  return code !== undefined && code >= ZERO && code <= NINE;
}

function isNumberChar(code: number): boolean {
  return isDigit(code) || code === LOWER_E || code === UPPER_E || code === DOT ||
    code === MINUS || code === PLUS;
}

/** Returns true for a character that can be next to a JSON number: whitespace or one of `,:[]}`. */
function isDelimiter(code: number | undefined): boolean {
  switch (code) {
    case 0x09:
    case 0x0a:
    case 0x0d:
    case 0x20:
    case 0x2c:
    case 0x3a:
    case 0x5b:
    case 0x5d:
    case 0x7d:
      return true;
    default:
      return false;
  }
}

/** The stand-in for a text's first large number. Doubles of this size are 2 apart. */
const FIRST_STAND_IN = 2 ** 53;

const JSON_NUMBER_PATTERN = /^-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?$/;

/**
 * Parses JSON text, and returns integers beyond 2^53 as `bigint`.
 *
 * A reviver would slow down every value. Instead, each number beyond 2^53 is replaced in the text
 * with a _stand-in_, which encodes its index in a list of values. That includes floats such as
 * `1e21`, so every parsed number of that size is a stand-in.
 *
 * @param onlyIfLossy If true, an integer stays a `number` if it would be written back with the
 *   same digits.
 */
export function parseExactly(text: string, onlyIfLossy: boolean = false): unknown {
  const values: (number | bigint)[] = [];
  let rewritten = "";
  let copiedLength = 0;
  someLargeLiteral(text, (literal, start) => {
    const rounded = Number(literal);
    // A malformed literal stays in the text, so that the parse fails.
    if (Math.abs(rounded) >= FIRST_STAND_IN && JSON_NUMBER_PATTERN.test(literal)) {
      rewritten += text.slice(copiedLength, start) + (FIRST_STAND_IN + 2 * values.length);
      copiedLength = start + literal.length;
      // An overflowing number makes the body invalid anyway, and building a `bigint` from millions
      // of digits is slow.
      const staysNumber = !Number.isFinite(rounded) || !isLongInteger(literal) ||
        (onlyIfLossy && literal === String(rounded));
      values.push(staysNumber ? rounded : BigInt(literal));
    }
    return false;
  });
  if (values.length === 0) return JSON.parse(text);
  const holder = [orUndefined(() => JSON.parse(rewritten + text.slice(copiedLength)))];
  // The text is not JSON. Parse the original, so that the error quotes no stand-in.
  if (holder[0] === undefined) return JSON.parse(text);
  replaceNumbers(
    holder,
    (number) => number < FIRST_STAND_IN ? undefined : values[(Number(number) - FIRST_STAND_IN) / 2],
    values.length,
  );
  return holder[0];
}

/**
 * Replaces numbers and `bigint`s inside parsed JSON, in place. It visits the outer levels first,
 * because that is where ids usually are.
 *
 * @param replace Returns the new value, or undefined to keep the old one.
 * @param maxCount The walk stops once it has made this many replacements.
 */
export function replaceNumbers(
  root: object,
  replace: (value: number | bigint) => number | bigint | undefined,
  maxCount: number = Infinity,
): void {
  const parents = [root as Record<string | number, unknown>];
  let count = 0;
  const visit = (parent: Record<string | number, unknown>, key: string | number): void => {
    const value = parent[key];
    if (typeof value === "object") {
      if (value !== null) parents.push(value as Record<string, unknown>);
    } else if (typeof value === "number" || typeof value === "bigint") {
      const replacement = replace(value);
      if (replacement === undefined) return;
      parent[key] = replacement;
      count++;
    }
  };
  for (let next = 0; next < parents.length && count < maxCount; next++) {
    const parent = parents[next]!;
    if (Array.isArray(parent)) {
      for (let index = 0; index < parent.length; index++) visit(parent, index);
    } else {
      for (const key of Object.keys(parent)) visit(parent, key);
    }
  }
}

/** Returns true if a message's long integers that print alike were published as numbers. */
export function mayHoldLongNumbers(meta: Readonly<Record<string, unknown>>): boolean {
  return meta["lang"] === SOURCE_LANG && meta[BIGINT_MARK] !== true;
}
