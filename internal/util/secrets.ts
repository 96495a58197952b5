/**
 * Redacts text for error messages, in case a password or key was passed to the wrong option.
 *
 * @module
 */

/** `user:password@`, with or without a scheme. The password may contain any character. */
const URL_CREDENTIALS = /^([^:@]*:\/\/|(?=[^@]*:)).*@/s;
/** A secret-looking parameter in a query or connection string, and everything after it. */
const NAMED_SECRET = /((?:pass|pwd|secret|token|key|sig)\w{0,9}["']?\s*(?:=|(?<=["']):)).*/is;
/** A word that could be a key: 22 characters are enough for 16 bytes in base64. */
// With `{22,}`, a word of millions of characters would overflow the engine's stack.
const LONG_WORD = /[\w+/=.-]{22}[\w+/=.-]*/g;
/** Hex, padded base64, or mixed case with a digit. Queue names rarely look like this. */
const LOOKS_RANDOM = /[\da-fA-F]{32}|=$|^(?=.*[a-z])(?=.*[A-Z]).*\d/;

/** Replaces credentials, named secrets and words that look like a key with `***`. */
export function withoutSecrets(text: string): string {
  return text
    .replace(URL_CREDENTIALS, "$1***@")
    .replace(NAMED_SECRET, "$1***")
    .replace(LONG_WORD, (word) => LOOKS_RANDOM.test(word) ? "***" : word);
}
