/**
 * Finds escapes of unpaired surrogates in the text of a JSON string.
 * @module
 */

const SURROGATE_ESCAPE = /\\u[dD][89a-fA-F]/;
const HIGH = /^\\u[dD][89abAB]/;
const LOW = /^\\u[dD][c-fC-F]/;

/**
 * Returns true when a JSON text escapes half a surrogate pair. It steps from escape to escape: a pattern
 * for whole strings overflows the stack on a long one, and takes quadratic time on an unterminated one.
 */
export function splitsPair(text: string): boolean {
  if (!text.includes("\\") || !SURROGATE_ESCAPE.test(text)) return false;
  for (let at = text.indexOf("\\"); at >= 0; at = text.indexOf("\\", at)) {
    const escape = text.slice(at, at + 12);
    if (LOW.test(escape)) return true;
    const isHigh = HIGH.test(escape);
    if (isHigh && !LOW.test(escape.slice(6))) return true;
    at += isHigh ? 12 : 2;
  }
  return false;
}
