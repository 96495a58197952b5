/**
 * Truncates text that the library does not control, such as an error message or a field of a
 * message, before it goes into a log, a label or a stored record.
 *
 * @module
 */

/** Maximum length of a name or an id. */
export const MAX_NAME_LENGTH = 256;
/** Maximum length of an error message in a log or a span. */
export const MAX_MESSAGE_LENGTH = 2_000;

/**
 * Truncates text to at most `max` characters, including a final `…` if anything was removed. Never
 * splits a surrogate pair.
 *
 * Secrets may be redacted from the result later, and half a secret would not be recognized. So a
 * word that does not fit is dropped entirely. The exception is a word that starts within the first
 * `max / 2` characters: it is split, unless the cut falls inside credentials (`user:password@`).
 *
 * Words end at whitespace, control characters and double quotes. Without the quotes, compact JSON
 * that contains an email address would look like one long `user:password@`.
 */
export function truncateText(text: string, max: number): string {
  if (text.length <= max) return text;
  const cutIndex = max - 1;
  let wordStart = cutIndex;
  while (wordStart > 0 && text[wordStart - 1]! > " " && text[wordStart - 1] !== '"') wordStart--;
  // The `@` that ends credentials lies after the cut. Search for it, but only a limited distance.
  const restUpToAtSign = /^[^\s"@]*@/.exec(text.slice(cutIndex, cutIndex + 8_192))?.[0];
  const cutsCredentials = restUpToAtSign !== undefined &&
    (text.slice(wordStart, cutIndex) + restUpToAtSign).includes(":");
  const prefix = text.slice(0, cutsCredentials || wordStart > max / 2 ? wordStart : cutIndex);
  return `${prefix.replace(/[\ud800-\udbff]$/, "")}…`;
}
