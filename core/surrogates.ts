/**
 * Detects escaped lone surrogates, such as `"\ud83d"`, in JSON text. `JSON.parse` accepts them, but
 * stricter decoders do not.
 *
 * @module
 */

const ANY_SURROGATE_ESCAPE = /\\u[dD][89a-fA-F]/;
const HIGH_SURROGATE = /^\\u[dD][89abAB]/;
const LOW_SURROGATE = /^\\u[dD][c-fC-F]/;

/**
 * Returns true if a JSON text contains an escaped surrogate that is not part of a pair.
 *
 * It steps from one backslash to the next. A regular expression that matched whole strings would
 * overflow the stack on a long string, and take quadratic time on an unterminated one.
 */
export function hasLoneSurrogateEscape(text: string): boolean {
  if (!text.includes("\\") || !ANY_SURROGATE_ESCAPE.test(text)) return false;
  for (let index = text.indexOf("\\"); index >= 0; index = text.indexOf("\\", index)) {
    // One `\uXXXX` escape has 6 characters, so a pair has 12.
    const possiblePair = text.slice(index, index + 12);
    if (LOW_SURROGATE.test(possiblePair)) return true;
    const isHigh = HIGH_SURROGATE.test(possiblePair);
    if (isHigh && !LOW_SURROGATE.test(possiblePair.slice(6))) return true;
    // Skip the whole pair, or else the escaped character, which may itself be a backslash.
    index += isHigh ? 12 : 2;
  }
  return false;
}
