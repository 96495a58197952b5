/**
 * Keeps a password or a key out of the error for an option that got it by mistake.
 *
 * @module
 */

/** `user:password@`, with or without a scheme. A password may hold any character. */
const LOGIN = /^([^:@]*:\/\/|(?=[^@]*:)).*@/s;
/** A setting of a query or a connection string, and all that follows it. */
const NAMED = /((?:pass|pwd|secret|token|key|sig)\w{0,9}["']?\s*(?:=|(?<=["']):)).*/is;
/** Long enough for 16 bytes in base64. */
const LONG_WORD = /[\w+/=.-]{22,}/g;
/** Hex, padded base64, or both letter cases with a digit. Names of queues rarely look so. */
const RANDOM = /[\da-fA-F]{32}|=$|^(?=.*[a-z])(?=.*[A-Z]).*\d/;

/** Replaces logins, named secrets and words that look like a key with `***`. */
export function withoutSecrets(text: string): string {
  return text
    .replace(LOGIN, "$1***@")
    .replace(NAMED, "$1***")
    .replace(LONG_WORD, (word) => RANDOM.test(word) ? "***" : word);
}
