/**
 * Masks a secret that an error prints after its name, as in `{ password: 'x' }`, `"token":"x"` or
 * `Authorization: Bearer x`. The same place often holds a reason, as in `password: Required`, which
 * stays visible.
 *
 * The text may be a _cause_: an error that grouping has cut off with `…`, and in which it has
 * replaced most words that contain a digit with `<id>` or `<n>`. Backslashes and lookaheads have
 * bounds, so that the patterns take linear time.
 *
 * @module
 */

/** The end of a secret's name. */
const NAME =
  /pass(?:word|wd|phrase)|\bpass|pwd|secret|token|authorization|(?:api|access|secret|private)[-_]?key/;
/** The name's closing quote or bracket, if any, and `:`, `=` or `=>`. */
const SEPARATOR = /(?:\\{0,15}["'])?\]?\s*(?::|=>|=(?!>))\s*/;
/** A character of a value without quotes. */
const BARE = /[^\s"'`,;\\]/;

/**
 * A quoted value without a space. The second group captures its quote, with the backslashes that it
 * has inside another string. `<id>` may have been a name such as `S3_SECRET`.
 */
const QUOTED =
  pattern`((?:${NAME}|<id>)${SEPARATOR}b?(\\{0,15}["'\`]))(?!\2|<\w+>\2)\S+?(?=(?<!\\)\2|…?$)`;

/** A placeholder counts as a digit, but not as a letter. */
const HAS_LETTER_AND_DIGIT =
  pattern`(?=${BARE}{0,200}?(?:\d|<id>|<n>))(?=${BARE}{0,200}?(?<!<|<i(?=d>))[a-z])`;
/** A value without quotes that has a letter and a digit. `secrets.ts` masks any `name=value`. */
const UNQUOTED =
  pattern`((?:${NAME})(?!=[^\s>])${SEPARATOR})${HAS_LETTER_AND_DIGIT}${BARE}*(?![)}\]])${BARE}`;

/** The start of an `Authorization` value. */
const HEADER = pattern`authorization${SEPARATOR}(?:\\{0,15}["'\`])?`;
/** The only word after a common scheme. */
const AFTER_SCHEME = pattern`(${HEADER}(?:Bearer|Basic|Token) +)${BARE}+(?!${BARE}| +[a-z])`;
/** The first or second word, if it is too long or has too many kinds of characters for prose. */
const CREDENTIAL =
  pattern`(${HEADER}(?:[\w-]{1,32} +)??)(?=${BARE}{8})(?![a-z]{1,15}[.:)]?(?!${BARE}))${BARE}+`;

/** Joins a raw text and other patterns into one that ignores case. */
function pattern(text: TemplateStringsArray, ...parts: readonly RegExp[]): RegExp {
  return new RegExp(String.raw(text, ...parts.map(({ source }) => source)), "gi");
}

/** Replaces each printed secret with `***`. */
export function maskPrintedSecrets(text: string): string {
  return [AFTER_SCHEME, CREDENTIAL, QUOTED, UNQUOTED].reduce(
    (masked, secret) => masked.replace(secret, "$1***"),
    text,
  );
}
