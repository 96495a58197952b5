/**
 * Tests a message against one term of a filter. No part of it becomes a regular expression or code.
 *
 * @module
 */

import { isObject, own } from "../../../core/fold.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { foldingsOf } from "../model/fold_error.ts";
import { messageIn, withoutFrames } from "../model/frames.ts";
import type { Examined } from "../model/message.ts";
import { durationOf, type FilterTerm, momentOf, numberOf } from "./fields.ts";

type Test = (value: unknown) => boolean;

/** A term that is ready to test. Neither test applies the term's negation. */
export interface Condition {
  readonly term: FilterTerm;
  /** True for a value that the term names. */
  readonly test: Test;
  /** True for a message that the term names. */
  hits(message: Examined, values?: readonly unknown[]): boolean;
}

/** Prepares a term. */
export function conditionOf(term: FilterTerm, nowMs: number): Condition {
  const alternatives = term.values.map((wanted) => ({
    test: testOf(term, wanted, nowMs),
    // Only a value with a slash means the URL that Laravel records on SQS. Otherwise `queue~eu` would match the host's region.
    isUrl: term.field === "queue" && wanted.includes("/"),
    // A negation looks into the frames too, because a saved one may rely on them to spare messages.
    word: term.negated ? undefined : plainWordOf(term, wanted),
  }));
  return {
    term,
    test: (value) => alternatives.some(({ test }) => test(value)),
    hits: (message, values = valuesOf(term, message, nowMs)) =>
      alternatives.some(({ test, isUrl, word }) => {
        if (isUrl && test(message.deadLetter?.originalQueue ?? "")) return true;
        if (!values.some((value) => value !== undefined && test(value))) return false;
        return word === undefined || !isOnlyInFrames(term, word, message);
      }),
  };
}

/**
 * Returns the value in lower case, if it is one plain word or number that is searched in an error.
 * Frames hold such words by chance, as `listOnTimeout` holds `timeout`. Other text, such as `sendMail`, may mean a frame.
 */
export function plainWordOf({ field, operator }: FilterTerm, value: string): string | undefined {
  if (field !== "text" && (field !== "error" || operator === "=")) return undefined;
  const word = operator === ":" ? value.replace(/^\*|\*$/g, "") : value;
  return /^(?:\p{Lu}?\p{Ll}+|\p{Lu}+|\d+)$/u.test(word) ? word.toLowerCase() : undefined;
}

/** Returns true if the term's field has the word in a stack trace, and nowhere else. */
export function isOnlyInFrames({ field }: FilterTerm, word: string, message: Examined): boolean {
  const error = field === "error"
    ? message.error
    : own(own(message.parsed, "dead_letter"), "error");
  if (typeof error !== "string" || !error.includes("\n")) return false;
  const countIn = (text: string): number => text.toLowerCase().split(word).length - 1;
  const inError = countIn(error);
  if (inError === 0 || countIn(withoutFrames(error)) > 0) return false;
  return field === "error" || countIn(unescaped(message.text) ?? message.text) <= inError;
}

/** Makes the test of the term `urn:` for the URN of a record. Without a pattern, any passes. */
export function urnTestOf(pattern: string | undefined): (urn: string | undefined) => boolean {
  if (pattern === undefined) return () => true;
  const parts = pattern.split("*");
  return (urn) => urn !== undefined && spellingsOf(urn).some((one) => matchesParts(one, parts));
}

/** The values of a message that a term looks at; one of them must match. */
export function valuesOf(term: FilterTerm, message: Examined, nowMs: number): readonly unknown[] {
  switch (term.field) {
    case "urn":
      return term.operator === ":" ? spellingsOf(message.urn) : [message.urn];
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
    case "fingerprint":
      return foldingsOf(message.error);
    case "trace":
      return [message.traceId];
    case "exception":
      return [message.deadLetter?.exception ?? ""];
    case "queue":
      return [message.queue, message.homeQueue || undefined, message.workQueue || undefined];
    case "key":
      return [message.keyText];
    case "age":
      return message.atMs === null ? [] : [nowMs - message.atMs];
    case "data":
      return below(message.data ?? undefined, term.path);
    case "meta":
      return below(own(message.parsed, "meta"), term.path);
    case "header": {
      const name = term.path[0]!.toLowerCase();
      const headers = Object.entries(message.stored.headers);
      return headers.filter(([key]) => key.toLowerCase() === name).map(([, value]) => value);
    }
    case "text":
      return [message.text, unescaped(message.text)];
    default:
      return refuseOption("where", term.field, "a filter with known fields");
  }
}

/** `urn:babel:orders:created`, `babel:orders:created` and `orders:created`. */
function spellingsOf(urn: string): string[] {
  if (!urn.startsWith("urn:")) return [urn];
  return [urn, urn.slice(4), urn.slice(urn.indexOf(":", 4) + 1)];
}

/** PHP and Python write `é` as an escape, and PHP also `/`. */
function unescaped(json: string): string | undefined {
  if (!json.includes("\\")) return undefined;
  return json.replace(/\\(?:u[0-9a-fA-F]{4}|["\\/bfnrt])/g, (escape) => JSON.parse(`"${escape}"`));
}

/** The values at a path. A number picks an item of a list, and any other name looks into each item. */
export function below(root: unknown, path: readonly string[]): unknown[] {
  let values = [root];
  for (const name of path) {
    const isIndex = /^\d+$/.test(name);
    values = (isIndex ? values : values.flat())
      .filter((value) => isObject(value) || (isIndex && Array.isArray(value)))
      .map((value) => own(value, name));
  }
  return values.flatMap((value) => Array.isArray(value) && value.length > 0 ? value : [value]);
}

function testOf({ field, operator }: FilterTerm, wanted: string, nowMs: number): Test {
  if (operator === "~") {
    const part = wanted.toLowerCase();
    return (value) => textOf(value).toLowerCase().includes(part);
  }
  const number = field === "due"
    ? momentOf(wanted, nowMs) ?? nowMs + durationOf(wanted)!
    : field === "age"
    ? durationOf(wanted) ?? nowMs - momentOf(wanted, nowMs)!
    : numberOf(wanted);
  if (operator !== ":" && operator !== "=") {
    return (value) => {
      const actual = typeof value === "string" ? numberOf(value) : value;
      if (!isNumber(actual) || number === undefined) return false;
      if (actual < number) return operator[0] === "<";
      return actual > number ? operator[0] === ">" : operator.length === 2;
    };
  }
  if (operator === ":" && wanted === "*") return (value) => value !== "";
  // An error is a sentence, of which a user types a part.
  if (operator === ":" && field === "error" && wanted !== "") {
    const parts = `*${wanted}*`.toLowerCase().split("*");
    return (value) => matchesParts(textOf(value).toLowerCase(), parts);
  }
  const parts = operator === ":" ? wanted.split("*") : [wanted];
  return (value) =>
    isNumber(value) && number !== undefined
      ? value <= number && value >= number
      : matchesParts(textOf(value), parts);
}

/** Matches the parts between the stars of a pattern. Each part is searched once, so nothing is tried again. */
function matchesParts(text: string, parts: readonly string[]): boolean {
  if (parts.length === 1) return text === parts[0];
  const [first, last] = [parts[0]!, parts.at(-1)!];
  if (!text.startsWith(first)) return false;
  let at = first.length;
  for (let index = 1; index < parts.length - 1; index++) {
    at = text.indexOf(parts[index]!, at);
    if (at < 0) return false;
    at += parts[index]!.length;
  }
  return text.length - last.length >= at && text.endsWith(last);
}

function isNumber(value: unknown): value is number | bigint {
  return typeof value === "number" || typeof value === "bigint";
}

function textOf(value: unknown): string {
  if (typeof value !== "object" || value === null) return String(value);
  return JSON.stringify(value, (_, item) => typeof item === "bigint" ? String(item) : item);
}
