/**
 * Tests a message against one _term_ of a filter, such as `data.shop:7`. `match.ts` combines the
 * results. The user's input is never compiled to a regular expression or to code.
 *
 * @module
 */

import { isObject, ownProperty } from "../../../core/fold.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { digestOfCause, isCauseDigest } from "../model/fingerprint.ts";
import { messageIn, withoutFrames } from "../model/frames.ts";
import type { ParsedMessage } from "../model/message.ts";
import { durationOf, type FilterTerm, momentOf, parseJsonNumber } from "./fields.ts";

type ValueTest = (value: unknown) => boolean;

/** A compiled term. Both `test` and `matchesIgnoringNegation` ignore the term's negation, which the caller applies. */
export interface Condition {
  readonly term: FilterTerm;
  /** Returns true if a field value matches any of the term's values. */
  readonly test: ValueTest;
  /** Returns true if the message matches. Pass `values` to reuse the result of `readFieldValues`. */
  matchesIgnoringNegation(message: ParsedMessage, values?: readonly unknown[]): boolean;
}

/** Compiles a term. `nowMs` is the reference time for `age` and `due`. */
export function compileTerm(term: FilterTerm, nowMs: number): Condition {
  const alternatives = term.values.map((termValue) => ({
    test: compileTest(term, termValue, nowMs),
    // On SQS, Laravel records the original queue as a URL. Only a value with a slash is tested
    // against that URL, because otherwise `queue~eu` would match the region in the host name.
    isUrl: term.field === "queue" && termValue.includes("/"),
    // If `word` is set, a match that is only in stack frames does not count. A negated term does
    // count such matches, because a saved filter may rely on them to exclude messages.
    word: term.negated ? undefined : plainWordOf(term, termValue),
  }));
  return {
    term,
    test: (value) => alternatives.some(({ test }) => test(value)),
    matchesIgnoringNegation: (message, values = readFieldValues(term, message, nowMs)) =>
      alternatives.some(({ test, isUrl, word }) => {
        if (isUrl && test(message.deadLetter?.originalQueue ?? "")) return true;
        if (!values.some((value) => value !== undefined && test(value))) return false;
        return word === undefined || !isOnlyInFrames(term, word, message);
      }),
  };
}

/**
 * Returns the value in lower case if it is a _plain word_: a single word or number that is searched
 * for in the error or the body. Stack frames contain such words by chance (`listOnTimeout` contains
 * `timeout`), so a match there counts only for a negated term. Returns undefined for other text,
 * such as `sendMail`, which may be meant to match a frame.
 */
export function plainWordOf({ field, operator }: FilterTerm, value: string): string | undefined {
  if (field !== "text" && (field !== "error" || operator === "=")) return undefined;
  const word = operator === ":" ? value.replace(/^\*|\*$/g, "") : value;
  return /^(?:\p{Lu}?\p{Ll}+|\p{Lu}+|\d+)$/u.test(word) ? word.toLowerCase() : undefined;
}

/** Returns true if the word occurs in the error's stack frames, and nowhere else in the field. */
export function isOnlyInFrames(
  { field }: FilterTerm,
  word: string,
  message: ParsedMessage,
): boolean {
  const error = field === "error"
    ? message.error
    : ownProperty(ownProperty(message.parsed, "dead_letter"), "error");
  if (typeof error !== "string" || !error.includes("\n")) return false;
  const countWordIn = (text: string): number => text.toLowerCase().split(word).length - 1;
  const countInError = countWordIn(error);
  if (countInError === 0 || countWordIn(withoutFrames(error)) > 0) return false;
  // The body includes the error, so any additional occurrence is outside the frames.
  return field === "error" ||
    countWordIn(unescapeJson(message.text) ?? message.text) <= countInError;
}

/** Returns a test that matches a job record's URN as `urn:` does. Without a pattern, all pass. */
export function createUrnMatcher(
  pattern: string | undefined,
): (urn: string | undefined) => boolean {
  if (pattern === undefined) return () => true;
  const parts = pattern.split("*");
  return (urn) =>
    urn !== undefined && listUrnForms(urn).some((spelling) => matchesWildcard(spelling, parts));
}

/** Returns the message's values for the term's field. The term matches if any of them does. */
export function readFieldValues(
  term: FilterTerm,
  message: ParsedMessage,
  nowMs: number,
): readonly unknown[] {
  switch (term.field) {
    case "urn":
      return term.operator === ":" ? listUrnForms(message.urn) : [message.urn];
    case "id":
    case "ref":
    case "reason":
    case "attempts":
      return [message[term.field]];
    case "error":
      return term.operator === "=" ? [message.error, messageIn(message.error)] : [message.error];
    case "state":
      return message.stored.parked === undefined ? [message.state] : [message.state, "parked"];
    case "due":
      return [message.stored.dueAtMs];
    case "cause":
      return [message.cause];
    case "fingerprint": {
      const { cause } = message;
      return term.values.some(isCauseDigest) ? [cause, digestOfCause(cause)] : [cause];
    }
    case "trace":
      return [message.traceId];
    case "exception":
      return [message.deadLetter?.exception ?? ""];
    case "queue":
      return [message.queue, message.homeQueue || undefined, message.workQueue || undefined];
    case "key":
      return [message.keyText];
    case "age":
      return message.ageStartMs === null ? [] : [nowMs - message.ageStartMs];
    case "data":
      return valuesAtPath(message.data ?? undefined, term.path);
    case "meta":
      return valuesAtPath(message.meta, term.path);
    case "header": {
      const name = term.path[0]!.toLowerCase();
      const headers = Object.entries(message.stored.headers);
      return headers.filter(([key]) => key.toLowerCase() === name).map(([, value]) => value);
    }
    case "text":
      return [message.text, unescapeJson(message.text)];
    default:
      return refuseOption("where", term.field, "a filter with known fields");
  }
}

/** Returns a URN and its short forms, such as `babel:orders:created` and `orders:created`. */
function listUrnForms(urn: string): string[] {
  if (!urn.startsWith("urn:")) return [urn];
  return [urn, urn.slice(4), urn.slice(urn.indexOf(":", 4) + 1)];
}

/** Resolves JSON escapes, or returns undefined if none. PHP and Python escape `é`; PHP also `/`. */
function unescapeJson(json: string): string | undefined {
  if (!json.includes("\\")) return undefined;
  return json.replace(/\\(?:u[0-9a-fA-F]{4}|["\\/bfnrt])/g, (escape) => JSON.parse(`"${escape}"`));
}

/**
 * Returns the values at a path. In an array, a numeric segment picks one item, and any other
 * segment is looked up in every item. A non-empty array at the path's end is expanded to its items.
 */
export function valuesAtPath(root: unknown, path: readonly string[]): unknown[] {
  let values = [root];
  for (const name of path) {
    const isIndex = /^\d+$/.test(name);
    values = (isIndex ? values : values.flat())
      .filter((value) => isObject(value) || (isIndex && Array.isArray(value)))
      .map((value) => ownProperty(value, name));
  }
  return values.flatMap((value) => Array.isArray(value) && value.length > 0 ? value : [value]);
}

function compileTest({ field, operator }: FilterTerm, termValue: string, nowMs: number): ValueTest {
  if (operator === "~") {
    const substring = termValue.toLowerCase();
    return (value) => stringifyValue(value).toLowerCase().includes(substring);
  }
  // `due` is compared as a Unix time and `age` as a duration, but each accepts both forms.
  const termNumber = field === "due"
    ? momentOf(termValue, nowMs) ?? nowMs + durationOf(termValue)!
    : field === "age"
    ? durationOf(termValue) ?? nowMs - momentOf(termValue, nowMs)!
    : parseJsonNumber(termValue);
  if (operator !== ":" && operator !== "=") {
    return (value) => {
      const actual = typeof value === "string" ? parseJsonNumber(value) : value;
      if (!isNumber(actual) || termNumber === undefined) return false;
      if (actual < termNumber) return operator[0] === "<";
      // If the numbers are equal, only the two-character operators `>=` and `<=` match.
      return actual > termNumber ? operator[0] === ">" : operator.length === 2;
    };
  }
  // `field:*` tests that the field exists, and a missing text field reads as an empty string.
  if (operator === ":" && termValue === "*") return (value) => value !== "";
  // An error is a sentence and users type only part of it, so match a substring, ignoring case.
  if (operator === ":" && field === "error" && termValue !== "") {
    const parts = `*${termValue}*`.toLowerCase().split("*");
    return (value) => matchesWildcard(stringifyValue(value).toLowerCase(), parts);
  }
  const parts = operator === ":" ? termValue.split("*") : [termValue];
  // Two comparisons, because `===` is false between a `number` and an equal `bigint`.
  return (value) =>
    isNumber(value) && termNumber !== undefined
      ? value <= termNumber && value >= termNumber
      : matchesWildcard(stringifyValue(value), parts);
}

/** Matches a pattern that was split at its `*` wildcards, in one pass without backtracking. */
function matchesWildcard(text: string, parts: readonly string[]): boolean {
  if (parts.length === 1) return text === parts[0];
  const [first, last] = [parts[0]!, parts.at(-1)!];
  if (!text.startsWith(first)) return false;
  let position = first.length;
  for (let index = 1; index < parts.length - 1; index++) {
    position = text.indexOf(parts[index]!, position);
    if (position < 0) return false;
    position += parts[index]!.length;
  }
  return text.length - last.length >= position && text.endsWith(last);
}

function isNumber(value: unknown): value is number | bigint {
  return typeof value === "number" || typeof value === "bigint";
}

function stringifyValue(value: unknown): string {
  if (typeof value !== "object" || value === null) return String(value);
  return JSON.stringify(value, (_, item) => typeof item === "bigint" ? String(item) : item);
}
