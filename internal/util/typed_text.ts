/**
 * Finds and removes the slips of a typed value: what a `.env` file, a secret mount or an editor puts
 * around it.
 *
 * @module
 */

import { unicodeEscape } from "../../core/hex.ts";

/** A space, an invisible character or a quote at an end, or a control character anywhere. */
const SLIP = /^[\s\u200b-\u200f\u2060"'`‘’“”]|\p{Cc}|[\s\u200b-\u200f\u2060"'`‘’“”]$/u;
const QUOTE = /["'`‘’“”]/;
const INVISIBLE = /[\s\u200b-\u200f\u2060]/;

/**
 * Describes the first stray character of a name or a token, for instance
 * `ends with a line break (\r)`. It shows nothing else of the text, so the text may be a secret.
 *
 * @param text The value.
 * @returns The description; undefined if there is none. Spaces and quotes inside the text are
 *   allowed.
 * @internal Exported for the packages of this library.
 */
export function slipOf(text: string): string | undefined {
  const found = SLIP.exec(text);
  if (found === null) return undefined;
  const { 0: slip, index } = found;
  const where = index === 0 ? "begins with" : text.slice(index + 1).trim() ? "has" : "ends with";
  if (slip === " ") return `${where} a space`;
  if (QUOTE.test(slip)) return `${where} a quote`;
  const what = /[\r\n]/.test(slip)
    ? "a line break"
    : slip === "\ufeff"
    ? "a byte order mark"
    : "an invisible character";
  return `${where} ${what} (${visible(slip)})`;
}

/**
 * Removes the white space and one pair of quotes around a value that cannot contain them, such as a
 * token.
 *
 * @param text The value.
 * @returns The rest.
 * @internal Exported for the packages of this library.
 */
export function unwrap(text: string): string {
  const line = trim(text);
  return /^(["'`]).*\1$|^[‘“].*[’”]$/s.test(line) ? trim(line.slice(1, -1)) : line;
}

/** As {@linkcode unwrap}, and removes the line breaks inside too, as `new URL()` does. */
export function unwrapLines(text: string): string {
  return unwrap(text.replace(/[\r\n]/g, ""));
}

function trim(text: string): string {
  let [start, end] = [0, text.length];
  while (start < end && INVISIBLE.test(text[start]!)) start++;
  while (end > start && INVISIBLE.test(text[end - 1]!)) end--;
  return text.slice(start, end);
}

/** Writes the characters that a log does not show as escapes. */
export function visible(text: string): string {
  return text.replace(
    /[^\S ]|[\p{Cc}\u200b-\u200f\u2060]/gu,
    (found) => found < " " ? JSON.stringify(found).slice(1, -1) : unicodeEscape(found),
  );
}

/**
 * Reads a switch that is written as a word, in any letter case.
 *
 * @param text `1`, `true`, `yes` or `on`; `0`, `false`, `no` or `off`.
 * @returns Its value; undefined for another text.
 * @internal Exported for the packages of this library.
 */
export function readSwitch(text: string): boolean | undefined {
  return /^(1|true|yes|on)$/i.test(text) || (/^(0|false|no|off)$/i.test(text) ? false : undefined);
}
