/**
 * _Folds_ an error's text: masks its variable parts, so that errors which differ only in ids and
 * numbers can be grouped and filtered as one _cause_. `Order 17 not found` becomes
 * `Order <n> not found`.
 *
 * @module
 */

/** Only this many characters are examined, which bounds the running time of the patterns. */
const MAX_INPUT_LENGTH = 600;
/** A longer cause is truncated, and ends with an ellipsis. */
const MAX_CAUSE_LENGTH = 200;

const EMAIL = /[\w.+-]{1,64}@[\w-]+(?:\.[\w-]+)+/g;
/** A URL's login, if its password and a host with a dot would pass for an email address. */
const URL_LOGIN = /(:\/\/(?:[^\s/:@]*:)?)[^\s/]*@(?=[\w-]+\.[\w-])(?!\S*@)/g;
const UUID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/gi;
/** A word that contains a digit. It spans punctuation before digits, as in `1.5` or `09:30`. */
const WORD_WITH_DIGIT = /\b[A-Za-z_]*\d\w*(?:[.:,-]\d\w*)*/g;

/**
 * Text whose digits tell causes apart, and are not masked. In order, the patterns match text such
 * as `HTTP 503`, `exit code 137`, `responded with 502`, `got 500`, a leading `404: `, a database
 * code such as `ORA-00001`, a standard such as `UTF-8`, and the host after a URL's login.
 */
const KEPT_TEXT = new RegExp(
  `(${
    [
      /\b(?:https?(?:\/[\d.]+)?|smtp|status|statusCode|status_code|error)\W{0,3}[1-5]\d\d(?![\w.:,-]?\d)\b/,
      /\b(?:(?:status|error|exit|response|result|reply)[ _]?code|errno|grpc|signal)\W{0,3}\d{1,5}\b/,
      /\b(?:code|answered|responded|replied)(?: with)?\W{0,3}[45]\d\d(?![\w.:,-]?\d)\b/,
      /\b(?:returned|got)\W{1,3}[45]\d\d(?=$|[:;)]|[,.]\D| from\b)/,
      /^[45]\d\d(?=$|: | -)/,
      /\bSQLSTATE\W{0,3}[\dA-Z]{5}\b|\bORA-\d{5}\b|\bError \d{4}(?= \(|:)/,
      /\b(?:UTF-(?:8|16|32)(?:[BL]E)?|(?:SHA|AES)-(?:1|128|256|384|512)|ISO-8859-\d\d?)\b/,
      /(?<=:\/\/[^\s/]*@)(?!\S*@)[\w.-]+/,
    ].map(({ source }) => source).join("|")
  })`,
  "i",
);

/** The start of a stack trace. It is cut off, because frames change between releases. */
const STACK_START = /\n\s+at \S|\n {4}Caused by: /;

/** Drizzle appends a failed query's parameters to the error, and they differ for every message. */
const QUERY_PARAMS_START = /\nparams: /;

/**
 * Replaces numbers with `<n>`, ids with `<id>` and email addresses with `<email>`, and joins the
 * lines. Status codes are kept. Stack frames and query parameters are removed.
 */
export function foldError(error: string): string {
  const withoutParams = error.slice(0, MAX_INPUT_LENGTH).split(QUERY_PARAMS_START, 1)[0]!;
  return maskVariableParts(withoutParams.split(STACK_START, 1)[0]!);
}

function maskVariableParts(text: string): string {
  if (text.includes("@")) text = text.replace(URL_LOGIN, "$1***@").replace(EMAIL, "<email>");
  if (text.includes("-")) text = text.replace(UUID, "<id>");
  // The pattern has one capturing group, so `split` puts the kept text at the odd indexes.
  const parts = text.split(KEPT_TEXT).map((part, index) =>
    index % 2 === 1 ? part : part.replace(WORD_WITH_DIGIT, maskWord)
  );
  text = parts.join("").replace(/\s{2,}|[^\S ]/g, " ").trim();
  return text.length > MAX_CAUSE_LENGTH
    ? `${text.slice(0, MAX_CAUSE_LENGTH).toWellFormed()}…`
    : text;
}

function maskWord(word: string): string {
  if (/^\d+$/.test(word)) return "<n>";
  const numberWithUnit = /^\d[\d.:,-]*(ms|s|m|h|[kKMG]i?B)?$/.exec(word);
  if (numberWithUnit) return `<n>${numberWithUnit[1] ?? ""}`;
  // Keep a short name such as `S3`, `utf8` or `sha256`, because it distinguishes causes.
  return /^(?:[A-Za-z]{1,6}\d|[a-z]{3,4}(?:16|32|64|128|256|512))$/.test(word) ? word : "<id>";
}
