/**
 * Hides two kinds of sensitive text from the CLI's and the inspector's output:
 *
 * - Encrypted fields in message data. They are recognised by their form, without a key or a schema.
 * - Credentials in errors and warnings, such as the _login_ (`user:password@`) of a broker's URL.
 *
 * @module
 */

import type { JsonObject, JsonValue } from "@bq/core";
import { isExactNumber } from "@bq/core/operations";
import { maskPrintedSecrets } from "./printed_secrets.ts";

/** Returns a message's data for display, with encrypted fields either masked or decrypted. */
export type Reveal = (
  message: { readonly urn: string; readonly data: JsonObject | null },
) => Promise<JsonObject | null>;

/** The placeholder that is shown instead of an encrypted value. */
export const MASK = "[encrypted]";

/**
 * Guesses whether a string is a ciphertext: the Base64 of a nonce, a value and a tag. Together
 * these are at least 29 bytes, which is 40 characters.
 */
export function isCiphertext(text: string): boolean {
  if (text.length < 40 || text.length % 4 !== 0 || !/^[A-Za-z0-9+/]+={0,2}$/.test(text)) {
    return false;
  }
  // Require both upper and lower case, which rules out hex digests and single-case names.
  return /[a-z]/.test(text) && /[A-Z]/.test(text) && !looksLikePathOrName(text);
}

/** The probability of each character class in random Base64: lowercase, uppercase, digit, slash. */
const PROBABILITY_IN_RANDOM = [26 / 64, 26 / 64, 10 / 64, 1 / 64] as const;
/** In a path or name, the probability that one class (row) is followed by another (column). */
const TRANSITION_PROBABILITY = [
  [0.8, 0.11, 0.03, 0.06],
  [0.7, 0.2, 0.06, 0.04],
  [0.07, 0.08, 0.7, 0.15],
  [0.4, 0.35, 0.25, 0.001],
] as const;

/**
 * Returns true if the text is over a million times more likely to be a path or name than random
 * Base64. At that threshold, at most one ciphertext in a million is mistaken for a path or name.
 */
function looksLikePathOrName(text: string): boolean {
  if (/[+=]/.test(text)) return false;
  // Map each character to its class's index in the tables above.
  const classes = Array.from(
    text.slice(0, 200),
    (char) => char >= "a" ? 0 : char >= "A" ? 1 : char >= "0" ? 2 : 3,
  );
  // Because of the `slice`, `classes[index]` is the class of the previous character.
  const likelihoodRatio = classes.slice(1).reduce<number>(
    (ratio, charClass, index) =>
      ratio * TRANSITION_PROBABILITY[classes[index]!][charClass] / PROBABILITY_IN_RANDOM[charClass],
    1,
  );
  return likelihoodRatio > 1e6;
}

/** Copies the data, replacing each string that looks like a ciphertext with {@linkcode MASK}. */
export function maskEncrypted(data: JsonObject): JsonObject;
export function maskEncrypted(data: JsonObject | null): JsonObject | null;
export function maskEncrypted(data: JsonObject | null): JsonObject | null {
  return maskValue(data) as JsonObject | null;
}

/** Masks ciphertexts in a raw body, even in JSON nested in a string or with PHP's `\/` escapes. */
export function maskEncryptedText(text: string): string {
  return text.replace(
    /(?<=")[A-Za-z0-9+/=\\]{39}[A-Za-z0-9+/=\\]*[A-Za-z0-9+/=](?=\\*")/g,
    (candidate) => isCiphertext(candidate.replace(/\\+\//g, "/")) ? MASK : candidate,
  );
}

function maskValue(value: JsonValue | undefined): unknown {
  if (typeof value === "string") return isCiphertext(value) ? MASK : value;
  if (typeof value !== "object" || value === null || isExactNumber(value)) return value;
  if (Array.isArray(value)) return value.map(maskValue);
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, maskValue(item)]));
}

/**
 * The start of a login: a URL's `://`, or `user:` without a scheme, but not the start of an install
 * command's `npm:name@version`.
 */
const LOGIN_START = /:\/\/|(?<![^\s'"/@])(?!npm:)[^\s'"/@:]*:(?!\/\/)/;
/** The punctuation at the start of a login without a scheme, which stays visible: `:"` or `:`. */
const LOGIN_PUNCTUATION = /^:(?:\\*")?/;
/** The position before a JSON member, also in JSON that is quoted inside a string. */
const JSON_MEMBER_BOUNDARY = /(?=[,{]\\*"[^\s"]*":)/;
/**
 * The start of a URL in which a later `@` belongs to the path, and must not be masked as a login: a
 * `file:` URL, or a web URL whose host contains a dot. Without a dot, the apparent host may be the
 * start of a token that contains a slash. A port is left out of the match so that it can
 * start a login, because `first.last:1234/abc@` may also be a user and a password.
 */
const URL_WITHOUT_LOGIN =
  /\b(file:\/\/\/(?:[a-z]:(?=\/))?|https?:\/\/[\w-]+(?:\.[\w-]+)+(?:\/|(?=:\d+\/)))/i;
/** A `name=value` pair whose name suggests a secret. The group captures `name=`. */
const NAMED_SECRET =
  /\b(?=\w*?(?:password|passwd|pwd|secret|token|sig|AccessKey|api_?key))(\w+=)(?!>(?:\s|\\*['"]))[^\s&;'"]+/gi;
/** A key or a password in a URL's query, under a name that is too common to mask elsewhere. */
const QUERY_SECRET = /([?&](?:key|pass)=)[^\s&;'"]+/gi;
/**
 * A value whose name was lost when errors were grouped. A name with a digit, such as `S3_SECRET`,
 * becomes `<id>`. A value that is only a placeholder stays visible.
 */
const VALUE_OF_FOLDED_NAME = /(<id>=)(?!<\w+>(?![^\s&;,'"]))[^\s&;'"]+/g;
/** A login that grouping has cut off before its `@`. `<n>` after the colon is a port. */
const TRUNCATED_LOGIN = /(:\/\/)[^\s/:]*:(?!<n>[/…])[^\s/@]+(?=…$)/;

/** Shorter secrets are not masked by value, because they would also match inside ordinary words. */
const MIN_SECRET_LENGTH = 6;

/** Extracts the secrets from a URL or connection string, both as typed and percent-decoded. */
export function secretsOf(url: string): string[] {
  const login = /^(?:.*?:\/\/)?(.*)@/s.exec(url)?.[1] ?? "";
  const namedSecrets = [...url.matchAll(NAMED_SECRET)].map(([pair, name]) =>
    pair.slice(name!.length)
  );
  return [login.slice(login.indexOf(":") + 1), ...namedSecrets]
    .flatMap((secret) => [secret, tryDecode(secret)])
    .filter((secret) => secret.length >= MIN_SECRET_LENGTH);
}

function tryDecode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/**
 * Masks logins, keys and the given `secrets` in the text of an error or a warning. A stored error
 * can have any length and content, so every pattern must take linear time.
 */
export function redact(text: string, secrets: Iterable<string> = []): string {
  for (const secret of secrets) text = text.replaceAll(secret, "***");
  // Look for logins in each JSON member separately, so that a match cannot span several members.
  text = text.split(JSON_MEMBER_BOUNDARY).map(maskLogins).join("");
  return maskPrintedSecrets(text)
    .replace(NAMED_SECRET, "$1***")
    .replace(QUERY_SECRET, "$1***")
    .replace(VALUE_OF_FOLDED_NAME, "$1***")
    .replace(TRUNCATED_LOGIN, "$1***");
}

function maskLogins(text: string): string {
  // `split` puts each `URL_WITHOUT_LOGIN` match at an odd index. Those parts are left unmasked.
  return text.split(URL_WITHOUT_LOGIN)
    .map((part, index) => index % 2 === 1 ? part : part.replace(/\S+/g, maskLoginsInWord))
    .join("");
}

/** A login extends to the word's last `@`, because a password may contain unescaped characters. */
function maskLoginsInWord(word: string): string {
  const end = word.lastIndexOf("@") + 1;
  const start = LOGIN_START.exec(word.slice(0, end));
  if (start === null || start[0] === "://") return maskUrlLogin(word);
  const punctuation = LOGIN_PUNCTUATION.exec(word.slice(start.index))?.[0] ?? "";
  return `${word.slice(0, start.index)}${punctuation}***@${maskUrlLogin(word.slice(end))}`;
}

/**
 * The placeholder `<email>` also ends a URL's login, because grouping dead letters by error may
 * already have mistaken `password@host` for an email address and replaced it.
 */
function maskUrlLogin(word: string): string {
  const start = word.indexOf("://");
  const endOf = (text: string): number =>
    word.includes(text) ? word.lastIndexOf(text) + text.length : 0;
  const end = start < 0 ? start : Math.max(endOf("@"), endOf("<email>"));
  // The transports' hints use this placeholder to show the format of a URL.
  if (end <= start || word.slice(start, end) === "://user:password@") return word;
  return `${word.slice(0, start)}://***@${word.slice(end)}`;
}
