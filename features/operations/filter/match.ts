/**
 * Tests messages against a whole filter, for the operations that take a `where` option. A filter
 * can select messages for deletion, so matching also guards against surprises:
 *
 * - It warns when a term may fail only because the field is encrypted.
 * - It warns of _slips_: valid terms that probably do not mean what was intended (`slips.ts`).
 * - It throws if a filter saved with release 0.3.0 would now treat a message differently, because a
 *   term stopped matching it. In 0.3.0, `cause`, `reason` and `error` could have other values.
 *
 * @module
 */

import { refuseOption } from "../../../internal/util/option_checks.ts";
import type { ParsedMessage } from "../model/message.ts";
import { causesIn } from "../model/frames.ts";
import { FilterError } from "./error.ts";
import { type FilterField, type FilterTerm, quoteIfNeeded, type Where } from "./fields.ts";
import { parseFilter } from "./parse.ts";
import { createSlipWatcher } from "./slips.ts";
import { compileTerm, readFieldValues, valuesAtPath } from "./term.ts";

/** A filter that is ready to test messages. */
export interface Selection {
  /** True if the filter has no terms, so that every accessible message matches. */
  readonly matchesAll: boolean;
  /** True if some messages may be inaccessible (`access.ts`). Those never match. */
  readonly isRestricted?: boolean;
  /** Maximum number of matches: 1 for a single `ref` (a hash that copies share), else Infinity. */
  readonly max: number;
  /** Warnings about encrypted fields and slips. Each call of `matches` may add or remove some. */
  readonly warnings: ReadonlySet<string>;
  /** Returns true once a message has matched. */
  hasMatched(): boolean;
  /** @throws {FilterError} if the result changes because a term matched only in release 0.3.0. */
  matches(message: ParsedMessage): boolean;
}

/**
 * Warns that a word searched for in the whole body may be hidden by encryption. The first match
 * withdraws the warning, because such a word usually refers to an error's text.
 */
const ENCRYPTED_TEXT_WARNING =
  "Some fields look encrypted, and a filter sees only their ciphertext. Use an unencrypted field.";

/** The fields that, for some messages, had a different value in release 0.3.0. */
type ChangedField = Parameters<ParsedMessage["former"]>[0];

/**
 * Compiles a filter.
 *
 * @param nowMs The reference time for `age` and `due`. It is fixed, so that a message cannot age
 *   into the selection between planning and applying.
 * @throws {FilterError} if the filter's text is invalid.
 */
export function compileFilter(where: Where | undefined, nowMs: number): Selection {
  const { text, terms } = typeof where === "object" && where
    ? where
    : parseFilter(where === undefined ? "" : where);
  if (!Array.isArray(terms)) refuseOption("where", where, "a string or the result of parseFilter");
  const conditions = terms.map((term: FilterTerm) => compileTerm(term, nowMs));
  // Release 0.3.0 had no `fingerprint` field, so a filter that uses it was not written for 0.3.0.
  const mayBeLegacyFilter = !terms.some(({ field }) => field === "fingerprint");
  const warnings = new Set<string>();
  const checkForSlips = createSlipWatcher(conditions, warnings, nowMs);
  let hasMatched = false;
  return {
    warnings,
    hasMatched: () => hasMatched,
    matchesAll: terms.length === 0,
    max: terms.some(selectsSingleRef) ? 1 : Infinity,
    matches(message): boolean {
      checkForSlips(message);
      // Also compute the result as if each term still matched what it matched in release 0.3.0.
      let [matchesNow, matchesWithLegacyValues] = [true, true];
      let changedField: ChangedField | undefined;
      for (const condition of conditions) {
        const { term, test: testValue } = condition;
        const { field, negated } = term;
        const fieldValues = readFieldValues(term, message, nowMs);
        const termMatches = condition.matchesIgnoringNegation(message, fieldValues);
        const encryptedPath = !termMatches && field === "data" &&
          findEncryptedPath(message, term, fieldValues);
        if (encryptedPath) {
          warnings.add(
            `data.${encryptedPath} looks encrypted, and a filter sees only the ciphertext. Use an unencrypted field.`,
          );
        }
        const mayMissWord = !termMatches && field === "text" && !hasMatched &&
          !warnings.has(ENCRYPTED_TEXT_WARNING);
        // Splitting the JSON body at its quotes isolates its strings.
        if (mayMissWord && message.text.split('"').some((text) => mayBeCiphertextOf(text, term))) {
          warnings.add(ENCRYPTED_TEXT_WARNING);
        }
        const matchesOnlyLegacyValue = !termMatches && mayBeLegacyFilter && isChangedField(field) &&
          testValue(message.former(field)) &&
          !fieldValues.some(testValue);
        if (matchesOnlyLegacyValue) changedField = field;
        matchesNow &&= termMatches !== negated;
        matchesWithLegacyValues &&= (termMatches || matchesOnlyLegacyValue) !== negated;
        if (!matchesNow && !matchesWithLegacyValues) return false;
      }
      if (matchesNow !== matchesWithLegacyValues) {
        throw changedMeaningError(text ?? "", changedField!, message);
      }
      hasMatched ||= matchesNow;
      if (matchesNow) warnings.delete(ENCRYPTED_TEXT_WARNING);
      return matchesNow;
    },
  };
}

/**
 * Returns the path of the term's field if its value looks encrypted. If the field is missing,
 * checks its ancestors, because an enclosing object may be encrypted as a whole.
 */
function findEncryptedPath(
  message: ParsedMessage,
  term: FilterTerm,
  values: readonly unknown[],
): string | undefined {
  if (values.some((value) => mayBeCiphertextOf(value, term))) return term.path.join(".");
  if (values.length > 0 || term.path.length <= 1) return undefined;
  const path = term.path.slice(0, -1);
  return findEncryptedPath(message, { ...term, path }, valuesAtPath(message.data, path));
}

/** Returns true if `value` may be the ciphertext of a value that the term searches for. */
function mayBeCiphertextOf(value: unknown, term: FilterTerm): boolean {
  if (!looksEncrypted(value) || term.values.every(looksEncrypted)) return false;
  // A SHA-256 checksum in Base64 also looks encrypted. But a ciphertext of 32 bytes has room for
  // only four characters, so it matters only to a numeric comparison or a value that short.
  const isChecksum = /^[^:=]{43}=$/.test(String(value));
  return !isChecksum || /[<>]/.test(term.operator) || term.values.some(({ length }) => length <= 4);
}

/** Detects a ciphertext: Base64 of nonce, value and tag, optionally after a key id and a colon. */
function looksEncrypted(value: unknown): boolean {
  if (typeof value !== "string") return false;
  const base64 = value.slice(value.lastIndexOf(":") + 1);
  if (base64.length < 40 || base64.length % 4 !== 0) return false;
  // About 40 % of random Base64 is upper case. A path has few capitals, and hex has a single case.
  return /^(?=.*[a-z])[A-Za-z0-9+/]+={0,2}$/.test(base64) &&
    base64.replace(/[^A-Z]/g, "").length > base64.length / 6;
}

function isChangedField(field: FilterField): field is ChangedField {
  return field === "cause" || field === "reason" || field === "error";
}

/**
 * Creates the error for a term that matched `message` in release 0.3.0 but no longer does. If such
 * a term is negated, a drop would now remove a message that the filter used to exclude.
 */
function changedMeaningError(
  text: string,
  field: ChangedField,
  message: ParsedMessage,
): FilterError {
  const [oldValue, newValue] = [
    quoteIfNeeded(message.former(field)),
    quoteIfNeeded(message[field]),
  ];
  const position = Math.max(0, text.search(new RegExp(`\\b${field}[:=~!]`, "i")));
  const oldOnlyAdvice = field === "cause"
    ? "write 'fingerprint' instead of 'cause'"
    : `write -${field}:*`;
  const explanation =
    `the field '${field}' has changed since version 0.3.0, so the filter would select different ` +
    `messages than before. One message had the value ${oldValue}, and now has ${newValue}. To ` +
    `match both values, write ${field}:${oldValue},${newValue} or a pattern with *; to match ` +
    `only the old value, ${oldOnlyAdvice}`;
  const hasCauses = field === "cause" && causesIn(message.error).length > 0;
  const hint = hasCauses
    ? `. This field omits the error's "Caused by" lines; to search them, write error~ instead`
    : "";
  return new FilterError(text, position, field.length, explanation + hint);
}

function selectsSingleRef({ field, negated, operator, values }: FilterTerm): boolean {
  return field === "ref" && !negated && operator !== "~" && values.length === 1 &&
    !values[0]!.includes("*");
}
