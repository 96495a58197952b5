/**
 * Tests messages against a filter. No part of a filter becomes a regular expression or code.
 *
 * @module
 */

import { isObject, own } from "../../../core/fold.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { foldingsOf } from "../model/fold_error.ts";
import type { Examined } from "../model/message.ts";
import { FilterError } from "./error.ts";
import {
  durationOf,
  type FilterField,
  type FilterTerm,
  momentOf,
  numberOf,
  quoted,
  type Where,
} from "./fields.ts";
import { parseFilter } from "./parse.ts";

/** A filter that is ready to test messages. */
export interface Selection {
  /** True when the filter has no term. */
  readonly all: boolean;
  /** Maximum number of matches. Copies that are equal in every byte share a `ref`, which names one of them. */
  readonly max: number;
  /** Names the terms that have met a ciphertext so far, which no value matches. */
  readonly warnings: ReadonlySet<string>;
  /** Returns true once a message has matched. */
  hasMatched(): boolean;
  /** @throws {FilterError} when the answer differs because a term has lost a message that it matched in 0.3.0. */
  matches(message: Examined): boolean;
}

/** A bare word usually means an error's text, so this is said only while nothing has matched. */
const HIDDEN_WORD =
  "Some fields look encrypted, and a filter sees only their ciphertext. Use an unencrypted field.";

type Test = (value: unknown) => boolean;

interface Condition {
  readonly term: FilterTerm;
  /** True for a value that the term names, whether or not it is negated. */
  readonly test: Test;
  /** The tests of `original_queue` as it is written, which Laravel on SQS fills with a URL. */
  readonly urlTests: readonly Test[];
}

/** The fields whose value differs from that of release 0.3.0 for some messages. */
type ChangedField = Parameters<Examined["former"]>[0];

/**
 * Prepares a filter.
 *
 * @param nowMs The time that `age` counts to and `due` from. It stays, so that no message grows into a plan.
 * @throws {FilterError} for a wrong text.
 */
export function selectionOf(where: Where | undefined, nowMs: number): Selection {
  const { text, terms } = typeof where === "object" && where
    ? where
    : parseFilter(where === undefined ? "" : where);
  if (!Array.isArray(terms)) refuseOption("where", where, "a string or the result of parseFilter");
  const conditions = terms.map((term: FilterTerm): Condition => {
    const alternatives = term.values.map((value) => testOf(term, value, nowMs));
    const test: Test = (value) => value !== undefined && alternatives.some((one) => one(value));
    // Only a value with a slash means the URL. Otherwise `queue~eu` would match the host's region.
    const urls = term.field === "queue" ? term.values.filter((value) => value.includes("/")) : [];
    return { term, test, urlTests: urls.map((url) => testOf(term, url, nowMs)) };
  });
  // Release 0.3.0 had no `fingerprint`, so a filter with one has only today's meaning.
  const mayBeOld = !terms.some(({ field }) => field === "fingerprint");
  const warnings = new Set<string>();
  let hasMatched = false;
  return {
    warnings,
    hasMatched: () => hasMatched,
    all: terms.length === 0,
    max: terms.some(namesOne) ? 1 : Infinity,
    matches(message): boolean {
      let [now, before] = [true, true];
      let changed: ChangedField | undefined;
      for (const { term, test, urlTests } of conditions) {
        const { field, negated } = term;
        const values = valuesOf(term, message, nowMs);
        const hits = values.some(test) ||
          urlTests.some((one) => one(message.deadLetter?.originalQueue ?? ""));
        const encrypted = !hits && field === "data" && encryptedPathOf(message, term.path, values);
        if (encrypted) {
          warnings.add(
            `data.${encrypted} looks encrypted, and a filter sees only the ciphertext. Use an unencrypted field.`,
          );
        }
        const mayHideWord = !hits && field === "text" && !hasMatched && !warnings.has(HIDDEN_WORD);
        if (mayHideWord && message.text.split('"').some(looksEncrypted)) warnings.add(HIDDEN_WORD);
        const isLost = !hits && mayBeOld && hasChanged(field) && test(message.former(field));
        if (isLost) changed = field;
        now &&= hits !== negated;
        before &&= (hits || isLost) !== negated;
        if (!now && !before) return false;
      }
      if (now !== before) throw ambiguous(text ?? "", changed!, message);
      hasMatched ||= now;
      if (now) warnings.delete(HIDDEN_WORD);
      return now;
    },
  };
}

/** Makes the test of the term `urn:` for the URN of a record. Without a pattern, any passes. */
export function urnTestOf(pattern: string | undefined): (urn: string | undefined) => boolean {
  if (pattern === undefined) return () => true;
  const parts = pattern.split("*");
  return (urn) => urn !== undefined && spellingsOf(urn).some((one) => matchesParts(one, parts));
}

/** Returns the path of a field that looks encrypted. A missing field may be inside an object that is encrypted as a whole. */
function encryptedPathOf(
  message: Examined,
  path: readonly string[],
  values: readonly unknown[],
): string | undefined {
  if (values.some(looksEncrypted)) return path.join(".");
  if (values.length > 0 || path.length <= 1) return undefined;
  const outer = path.slice(0, -1);
  return encryptedPathOf(message, outer, below(message.data, outer));
}

/** Base64 of a nonce, a value and a tag, perhaps behind the id of its key and a colon. Digests in hex have one case. */
function looksEncrypted(value: unknown): boolean {
  if (typeof value !== "string") return false;
  const text = value.slice(value.lastIndexOf(":") + 1);
  return text.length >= 40 && text.length % 4 === 0 &&
    /^(?=.*[a-z])(?=.*[A-Z])[A-Za-z0-9+/]+={0,2}$/.test(text);
}

function hasChanged(field: FilterField): field is ChangedField {
  return field === "cause" || field === "reason" || field === "error";
}

/** The error for a term that matched a message in 0.3.0 and no longer does. Its negation would drop that message. */
function ambiguous(text: string, field: ChangedField, message: Examined): FilterError {
  const [before, now] = [quoted(message.former(field)), quoted(message[field])];
  const position = Math.max(0, text.search(new RegExp(`\\b${field}[:=~!]`, "i")));
  const without = field === "cause" ? "write 'fingerprint' for 'cause'" : `write -${field}:*`;
  const why = `a message that had the ${field} ${before} in 0.3.0 now has ${now}, so the filter ` +
    `would select other messages than it did. To match both, write ${field}:${before},${now} or ` +
    `a pattern with *; to match only the first, ${without}`;
  return new FilterError(text, position, field.length, why);
}

function namesOne({ field, negated, operator, values }: FilterTerm): boolean {
  return field === "ref" && !negated && operator !== "~" && values.length === 1 &&
    !values[0]!.includes("*");
}

/** The values of a message that a term looks at; one of them must match. */
function valuesOf(term: FilterTerm, message: Examined, nowMs: number): readonly unknown[] {
  switch (term.field) {
    case "urn":
      return term.operator === ":" ? spellingsOf(message.urn) : [message.urn];
    case "id":
    case "ref":
    case "reason":
    case "error":
    case "attempts":
      return [message[term.field]];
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
function below(root: unknown, path: readonly string[]): unknown[] {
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
