/**
 * Tests messages against a whole filter, for the operations that take a `where` option. A filter
 * can select messages for deletion, so matching also guards against surprises:
 *
 * - It warns when a term may fail only because the field is encrypted.
 * - It warns of _slips_: valid terms that probably do not mean what was intended (`slips.ts`).
 * - It throws if a term no longer matches a message that it matched in release 0.3.0, and that
 *   changes the result. In 0.3.0, `cause`, `reason` and `error` had other values for some messages.
 *
 * @module
 */

import { refuseOption } from "../../../internal/util/option_checks.ts";
import type { Examined } from "../model/message.ts";
import { causesIn } from "../model/frames.ts";
import { FilterError } from "./error.ts";
import { type FilterField, type FilterTerm, quoted, type Where } from "./fields.ts";
import { parseFilter } from "./parse.ts";
import { createSlipWatcher } from "./slips.ts";
import { below, conditionOf, valuesOf } from "./term.ts";

/** A filter that is ready to test messages. */
export interface Selection {
  /** True if the filter has no terms, so that every message matches. */
  readonly all: boolean;
  /** Maximum number of matches. Identical copies share a `ref`, but a `ref` selects only one. */
  readonly max: number;
  /** Warnings about encrypted fields and slips. Each call of `matches` may add or remove some. */
  readonly warnings: ReadonlySet<string>;
  /** Returns true once a message has matched. */
  hasMatched(): boolean;
  /** @throws {FilterError} if the result changes because a term matched only in release 0.3.0. */
  matches(message: Examined): boolean;
}

/** A bare word usually refers to an error's text, so this is shown only until the first match. */
const ENCRYPTED_TEXT_WARNING =
  "Some fields look encrypted, and a filter sees only their ciphertext. Use an unencrypted field.";

/** The fields that, for some messages, had a different value in release 0.3.0. */
type ChangedField = Parameters<Examined["former"]>[0];

/**
 * Compiles a filter.
 *
 * @param nowMs The reference time for `age` and `due`. It is fixed, so that a message cannot age
 *   into the selection between planning and applying.
 * @throws {FilterError} if the filter's text is invalid.
 */
export function selectionOf(where: Where | undefined, nowMs: number): Selection {
  const { text, terms } = typeof where === "object" && where
    ? where
    : parseFilter(where === undefined ? "" : where);
  if (!Array.isArray(terms)) refuseOption("where", where, "a string or the result of parseFilter");
  const conditions = terms.map((term: FilterTerm) => conditionOf(term, nowMs));
  // Release 0.3.0 had no `fingerprint` field, so a filter that uses it was not written for 0.3.0.
  const mayBeLegacyFilter = !terms.some(({ field }) => field === "fingerprint");
  const warnings = new Set<string>();
  const checkForSlips = createSlipWatcher(conditions, warnings, nowMs);
  let hasMatched = false;
  return {
    warnings,
    hasMatched: () => hasMatched,
    all: terms.length === 0,
    max: terms.some(selectsSingleRef) ? 1 : Infinity,
    matches(message): boolean {
      checkForSlips(message);
      // Compute two results: the actual one, and one in which terms also keep their 0.3.0 matches.
      let [matchesNow, matchesWithOldHits] = [true, true];
      let changedField: ChangedField | undefined;
      for (const condition of conditions) {
        const { term, test } = condition;
        const { field, negated } = term;
        const values = valuesOf(term, message, nowMs);
        const isHit = condition.hits(message, values);
        const encryptedPath = !isHit && field === "data" && encryptedPathOf(message, term, values);
        if (encryptedPath) {
          warnings.add(
            `data.${encryptedPath} looks encrypted, and a filter sees only the ciphertext. Use an unencrypted field.`,
          );
        }
        const mayMissWord = !isHit && field === "text" && !hasMatched &&
          !warnings.has(ENCRYPTED_TEXT_WARNING);
        if (mayMissWord && message.text.split('"').some((text) => mayBeCiphertextOf(text, term))) {
          warnings.add(ENCRYPTED_TEXT_WARNING);
        }
        const wasHitOnlyBefore = !isHit && mayBeLegacyFilter && isChangedField(field) &&
          test(message.former(field)) &&
          !values.some(test);
        if (wasHitOnlyBefore) changedField = field;
        matchesNow &&= isHit !== negated;
        matchesWithOldHits &&= (isHit || wasHitOnlyBefore) !== negated;
        if (!matchesNow && !matchesWithOldHits) return false;
      }
      if (matchesNow !== matchesWithOldHits) {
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
function encryptedPathOf(
  message: Examined,
  term: FilterTerm,
  values: readonly unknown[],
): string | undefined {
  if (values.some((value) => mayBeCiphertextOf(value, term))) return term.path.join(".");
  if (values.length > 0 || term.path.length <= 1) return undefined;
  const path = term.path.slice(0, -1);
  return encryptedPathOf(message, { ...term, path }, below(message.data, path));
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
  const text = value.slice(value.lastIndexOf(":") + 1);
  if (text.length < 40 || text.length % 4 !== 0) return false;
  // About 40 % of random Base64 is upper case. A path has few capitals, and hex has a single case.
  return /^(?=.*[a-z])[A-Za-z0-9+/]+={0,2}$/.test(text) &&
    text.replace(/[^A-Z]/g, "").length > text.length / 6;
}

function isChangedField(field: FilterField): field is ChangedField {
  return field === "cause" || field === "reason" || field === "error";
}

/**
 * Creates the error for a term that matched `message` in release 0.3.0 but no longer does. Negated
 * in a drop, such a term would remove a message that it used to spare.
 */
function changedMeaningError(text: string, field: ChangedField, message: Examined): FilterError {
  const [oldValue, newValue] = [quoted(message.former(field)), quoted(message[field])];
  const position = Math.max(0, text.search(new RegExp(`\\b${field}[:=~!]`, "i")));
  const oldOnlyAdvice = field === "cause" ? "write 'fingerprint' for 'cause'" : `write -${field}:*`;
  const why =
    `a message that had the ${field} ${oldValue} in 0.3.0 now has ${newValue}, so the filter ` +
    `would select other messages than it did. To match both, write ${field}:${oldValue},${newValue} or ` +
    `a pattern with *; to match only the first, ${oldOnlyAdvice}`;
  const hasCauses = field === "cause" && causesIn(message.error).length > 0;
  const hint = hasCauses ? ". To search what caused the error, write error~ instead" : "";
  return new FilterError(text, position, field.length, why + hint);
}

function selectsSingleRef({ field, negated, operator, values }: FilterTerm): boolean {
  return field === "ref" && !negated && operator !== "~" && values.length === 1 &&
    !values[0]!.includes("*");
}
