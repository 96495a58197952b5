/**
 * What must not be shown: encrypted fields of a message, and the secrets of a broker's URL.
 *
 * @module
 */

import type { JsonObject, JsonValue } from "@bq/core";
import { isExactNumber } from "./exact_numbers.ts";

/** Gives the data of a message as it may be shown. */
export type Reveal = (
  message: { readonly urn: string; readonly data: JsonObject | null },
) => Promise<JsonObject | null>;

/** Stands for an encrypted value. */
export const MASK = "[encrypted]";

/** Base64 of a nonce, a value and a tag, which are 29 bytes or more. */
function isCiphertext(text: string): boolean {
  if (text.length < 40 || text.length % 4 !== 0 || !/^[A-Za-z0-9+/]+={0,2}$/.test(text)) {
    return false;
  }
  // Digests in hex and long names have one case.
  return /[a-z]/.test(text) && /[A-Z]/.test(text) && !readsAsWords(text);
}

/** The share of each kind of character in Base64 of random bytes: small letter, capital, digit, slash. */
const IN_RANDOM = [26 / 64, 26 / 64, 10 / 64, 1 / 64] as const;
/** In a path or a name, the chance of each kind after each kind. */
const IN_WORDS = [
  [0.8, 0.11, 0.03, 0.06],
  [0.7, 0.2, 0.06, 0.04],
  [0.07, 0.08, 0.7, 0.15],
  [0.4, 0.35, 0.25, 0.001],
] as const;

/** True for a text that words explain a million times better than chance. So it errs for at most one ciphertext of a million. */
function readsAsWords(text: string): boolean {
  if (/[+=]/.test(text)) return false;
  const kinds = Array.from(
    text.slice(0, 200),
    (char) => char >= "a" ? 0 : char >= "A" ? 1 : char >= "0" ? 2 : 3,
  );
  const odds = kinds.slice(1).reduce<number>(
    (all, kind, at) => all * IN_WORDS[kinds[at]!][kind] / IN_RANDOM[kind],
    1,
  );
  return odds > 1e6;
}

/** A copy of the data with {@linkcode MASK} for each text that has the form of a ciphertext. */
export function maskEncrypted(data: JsonObject): JsonObject;
export function maskEncrypted(data: JsonObject | null): JsonObject | null;
export function maskEncrypted(data: JsonObject | null): JsonObject | null {
  return masked(data) as JsonObject | null;
}

/** Masks the ciphertexts in the text of a body, also inside a quoted body and with PHP's `\/`. */
export function maskEncryptedText(text: string): string {
  return text.replace(
    /(?<=")[A-Za-z0-9+/=\\]{39,}[A-Za-z0-9+/=](?=\\*")/g,
    (run) => isCiphertext(run.replace(/\\+\//g, "/")) ? MASK : run,
  );
}

function masked(value: JsonValue | undefined): unknown {
  if (typeof value === "string") return isCiphertext(value) ? MASK : value;
  if (typeof value !== "object" || value === null || isExactNumber(value)) return value;
  if (Array.isArray(value)) return value.map(masked);
  return Object.fromEntries(Object.entries(value).map(([name, one]) => [name, masked(one)]));
}

/**
 * The login of a URL, up to its last `@`: a password may hold any character by mistake. Without a scheme it is
 * `user:password@`, which the `npm:name@version` of an install command is not. In the error of a group,
 * `<email>` can stand for the end of the password and the host.
 */
const LOGIN = /:\/\/\S*(?:@|<email>)|(?<![^\s'"/@])(?!npm:)[^\s'"/@:]*:(?!\/\/)\S*@/g;
/** The start of a login that is only punctuation, and stays visible: `://`, `:"` or `:`. */
const LOGIN_PUNCTUATION = /^:(?:\/\/|\\*")?/;
/** The position before a JSON member, also in JSON that is quoted inside a string. */
const JSON_MEMBER = /(?=[,{]\\*"[^\s"]*":)/;
/**
 * The start of a URL in which a later `@` belongs to the path: a `file:` URL, or a web URL whose
 * host contains a dot. A host without a dot may be a token that contains a slash. A port is left
 * out of the match, because `first.last:1234/abc@` may also be a user and a password.
 */
const URL_WITHOUT_LOGIN =
  /\b(file:\/\/\/(?:[a-z]:(?=\/))?|https?:\/\/[\w-]+(?:\.[\w-]+)+(?:\/|(?=:\d+\/)))/i;
const NAMED = /((?:password|passwd|secret|token|signature|sig|AccessKey|api_?key)\w*=)[^\s&;'"]+/gi;
/** A key or a password in a URL's query, under a name that is too common to mask elsewhere. */
const QUERY_SECRET = /([?&](?:key|pass)=)[^\s&;'"]+/gi;
/**
 * A JSON member whose name ends like a secret's. The second group captures the backslashes of JSON
 * that is quoted inside a string. A value with a space stays visible, because it is more likely a
 * reason, as in `"password":"is too short"`.
 */
const JSON_SECRET =
  /((?:password|passwd|secret|token|api[-_]?key)(\\*)": ?\2")(?!\2")\S+?(?=(?<!\\)\2")/gi;

/** A shorter password is also a part of ordinary words. */
const MIN_SECRET_LENGTH = 6;

/** The secrets in a URL or a connection string, as typed and decoded. */
export function secretsOf(url: string): string[] {
  const login = /^(?:.*?:\/\/)?(.*)@/s.exec(url)?.[1] ?? "";
  const named = [...url.matchAll(NAMED)].map(([whole, name]) => whole.slice(name!.length));
  return [login.slice(login.indexOf(":") + 1), ...named]
    .flatMap((secret) => [secret, decoded(secret)])
    .filter((secret) => secret.length >= MIN_SECRET_LENGTH);
}

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** The text of an error or a warning without logins, keys and the secrets given. */
export function redact(text: string, secrets: Iterable<string> = []): string {
  for (const secret of secrets) text = text.replaceAll(secret, "***");
  return text.split(JSON_MEMBER).map(maskLogins).join("")
    .replace(NAMED, "$1***")
    .replace(QUERY_SECRET, "$1***")
    .replace(JSON_SECRET, "$1***");
}

function maskLogins(text: string): string {
  // `split` puts the captured start of each URL at an odd index.
  return text.split(URL_WITHOUT_LOGIN)
    .map((part, index) => index % 2 === 1 ? part : part.replace(LOGIN, maskLogin))
    .join("");
}

function maskLogin(login: string): string {
  // The hints of the transports show the form of a URL with these two words.
  if (login === "://user:password@") return login;
  return `${LOGIN_PUNCTUATION.exec(login)?.[0] ?? ""}***@`;
}
