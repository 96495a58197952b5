/**
 * Folds the text of an error, so that errors which differ only in ids and numbers are one cause.
 *
 * @module
 */

/** Only so many characters are read, which bounds the time of the patterns. */
const MAX_READ = 600;
/** Maximum length of a cause. */
const MAX_LENGTH = 200;

const EMAIL = /[\w.+-]{1,64}@[\w-]+(?:\.[\w-]+)+/g;
const UUID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/gi;
/** A word with a digit. Dots and colons between digits join a decimal, an address or a time. */
const WORD_WITH_DIGIT = /\b[A-Za-z_]*\d\w*(?:[.:,-]\d\w*)*/g;

/** A status or the code of an error. It says whether another try can help, so it is part of the cause. */
const CODE = new RegExp(
  `(${
    [
      /\b(?:https?(?:\/[\d.]+)?|smtp|status|statusCode|status_code|error)\W{0,3}[1-5]\d\d(?![\w.:,-]?\d)\b/,
      /\b(?:(?:status|error|exit|response|result|reply)[ _]?code|errno|grpc|signal)\W{0,3}\d{1,5}\b/,
      /\b(?:code|answered|responded|replied)(?: with)?\W{0,3}[45]\d\d(?![\w.:,-]?\d)\b/,
      /\b(?:returned|got)\W{1,3}[45]\d\d(?=$|[:;)]|[,.]\D| from\b)/,
      /^[45]\d\d(?=$|: | -)/,
      /\bSQLSTATE\W{0,3}[\dA-Z]{5}\b|\bORA-\d{5}\b|\bError \d{4}(?= \(|:)/,
    ].map(({ source }) => source).join("|")
  })`,
  "i",
);

/** The start of a stack trace. Its frames differ between releases, and the cause does not. */
const FRAMES = /\n\s+at \S|\n {4}Caused by: /;

/** Drizzle ends the message of a failed query with its values, which differ for every message. */
const PARAMS = /\nparams: /;

/** Replaces numbers by `<n>`, ids by `<id>` and mail addresses by `<email>`, and joins the lines. A status stays. */
export function foldError(error: string): string {
  return foldErrorWithParams(error.slice(0, MAX_READ).split(PARAMS, 1)[0]!);
}

/** Returns the causes that a filter may name. One that was saved on 0.10.0 has the values of a query. */
export function foldingsOf(error: string): string[] {
  return PARAMS.test(error) ? [foldError(error), foldErrorWithParams(error)] : [foldError(error)];
}

function foldErrorWithParams(error: string): string {
  return fold(error.slice(0, MAX_READ).split(FRAMES, 1)[0]!, true);
}

/** Folds as release 0.3.0 did: a status too, and the frames of a stack trace stay. */
export function foldErrorAsBefore(error: string): string {
  return fold(error.slice(0, MAX_READ), false);
}

function fold(text: string, keepsCodes: boolean): string {
  if (text.includes("@")) text = text.replace(EMAIL, "<email>");
  if (text.includes("-")) text = text.replace(UUID, "<id>");
  const parts = (keepsCodes ? text.split(CODE) : [text]).map((part, at) =>
    at % 2 === 1 ? part : part.replace(WORD_WITH_DIGIT, foldWord)
  );
  text = parts.join("").replace(/\s{2,}|[^\S ]/g, " ").trim();
  return text.length > MAX_LENGTH ? `${text.slice(0, MAX_LENGTH).toWellFormed()}…` : text;
}

function foldWord(word: string): string {
  if (/^\d+$/.test(word)) return "<n>";
  const number = /^\d[\d.:,-]*(ms|s|m|h|[kKMG]i?B)?$/.exec(word);
  if (number) return `<n>${number[1] ?? ""}`;
  // A short name such as S3, utf8 or sha256 tells causes apart.
  return /^(?:[A-Za-z]{1,6}\d|[a-z]{3,4}(?:16|32|64|128|256|512))$/.test(word) ? word : "<id>";
}
