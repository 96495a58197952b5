/**
 * Bounds foreign text, such as an error or a field of a message, for a log, a label or a record.
 *
 * @module
 */

/** The most characters of a name or an id, and of an error's message in a log or a span. */
export const MAX_NAME = 256;
export const MAX_MESSAGE = 2_000;

/**
 * Returns a text of at most `max` characters, which ends with `…` if it was cut. The cut never splits a surrogate pair.
 * A reader cannot redact half a secret, so the cut falls between words, unless a word is very long and has no login.
 * A double quote ends a word too, or JSON with an e-mail address would be one login.
 */
export function shortened(text: string, max: number): string {
  if (text.length <= max) return text;
  const end = max - 1;
  let start = end;
  while (start > 0 && text[start - 1]! > " " && text[start - 1] !== '"') start--;
  const rest = /^[^\s"@]*@/.exec(text.slice(end, end + 8_192))?.[0];
  const isLogin = rest !== undefined && (text.slice(start, end) + rest).includes(":");
  const kept = text.slice(0, isLogin || start > max / 2 ? start : end);
  return `${kept.replace(/[\ud800-\udbff]$/, "")}…`;
}
