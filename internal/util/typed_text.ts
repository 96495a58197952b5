/**
 * Cleans up values that a person has typed. A `.env` file, a mounted secret or an editor can leave
 * stray characters (_slips_) around a value, such as quotes or a trailing line break.
 *
 * @module
 */

import { unicodeEscape } from "../../core/hex.ts";

/** Whitespace, an invisible character or a quote at either end, or a control character anywhere. */
const STRAY_CHARACTER = /^[\s\u200b-\u200f\u2060"'`‘’“”]|\p{Cc}|[\s\u200b-\u200f\u2060"'`‘’“”]$/u;
const QUOTE = /["'`‘’“”]/;
const INVISIBLE = /[\s\u200b-\u200f\u2060]/;

/**
 * Describes the first stray character of a name or a token, for instance
 * `ends with a line break (\r)`. It reveals nothing else, so it is safe to use on a secret.
 *
 * @param text The name or token, as the user supplied it.
 * @returns The description, or `undefined` if there is no stray character. Spaces and quotes inside
 *   the text are allowed.
 * @internal Exported for the packages of this library.
 */
export function slipOf(text: string): string | undefined {
  const match = STRAY_CHARACTER.exec(text);
  if (match === null) return undefined;
  const { 0: character, index } = match;
  const where = index === 0 ? "begins with" : text.slice(index + 1).trim() ? "has" : "ends with";
  if (character === " ") return `${where} a space`;
  if (QUOTE.test(character)) return `${where} a quote`;
  const characterKind = /[\r\n]/.test(character)
    ? "a line break"
    : character === "\ufeff"
    ? "a byte order mark"
    : "an invisible character";
  return `${where} ${characterKind} (${escapeInvisible(character)})`;
}

/**
 * Removes surrounding whitespace and one pair of quotes. Use it for values that cannot contain
 * them, such as tokens.
 *
 * @param text The value as the user supplied it.
 * @returns The value without the surrounding whitespace and quotes.
 * @internal Exported for the packages of this library.
 */
export function unwrap(text: string): string {
  const trimmed = trimInvisible(text);
  return /^(["'`]).*\1$|^[‘“].*[’”]$/s.test(trimmed)
    ? trimInvisible(trimmed.slice(1, -1))
    : trimmed;
}

/** Like {@linkcode unwrap}, but also removes inner line breaks, as `new URL()` does. */
export function unwrapLines(text: string): string {
  return unwrap(text.replace(/[\r\n]/g, ""));
}

function trimInvisible(text: string): string {
  let [start, end] = [0, text.length];
  while (start < end && INVISIBLE.test(text[start]!)) start++;
  while (end > start && INVISIBLE.test(text[end - 1]!)) end--;
  return text.slice(start, end);
}

export function escapeInvisible(text: string): string {
  return text.replace(
    /[^\S ]|[\p{Cc}\u200b-\u200f\u2060]/gu,
    (char) => char < " " ? JSON.stringify(char).slice(1, -1) : unicodeEscape(char),
  );
}

/**
 * Parses a boolean that is written as a word, ignoring case.
 *
 * @param text `1`, `true`, `yes` or `on`; `0`, `false`, `no` or `off`.
 * @returns The boolean, or `undefined` for any other text.
 * @internal Exported for the packages of this library.
 */
export function readSwitch(text: string): boolean | undefined {
  return /^(1|true|yes|on)$/i.test(text) || (/^(0|false|no|off)$/i.test(text) ? false : undefined);
}
