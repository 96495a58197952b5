/**
 * Tests messages against a whole filter, for the operations that take a `where` option. A filter
 * can select messages for deletion, so matching also guards against surprises:
 *
 * - It warns when a term may fail only because the field is encrypted.
 * - It warns of _slips_: valid terms that probably do not mean what was intended (`slips.ts`).
 * - It lets a plan refuse a mistyped exception (`near_misses.ts`).
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import type { ParsedMessage } from "../model/message.ts";
import type { FilterTerm, Where } from "./fields.ts";
import { NearMisses } from "./near_misses.ts";
import { parseFilter } from "./parse.ts";
import { createSlipWatcher } from "./slips.ts";
import { compileTerm, readFieldValues, valuesAtPath } from "./term.ts";

export interface Selection {
  /** True if the filter has no terms, so that every accessible message matches. */
  readonly matchesAll: boolean;
  /** True if some messages may be inaccessible (`access.ts`). Those never match. */
  readonly isRestricted?: boolean;
  /** Maximum number of matches: 1 for a single `ref` (a hash that copies share), else Infinity. */
  readonly max: number;
  /** Warnings about encrypted fields and slips. Each call of `matches` may add or remove some. */
  readonly warnings: ReadonlySet<string>;
  hasMatched(): boolean;
  matches(message: ParsedMessage): boolean;
  /** Describes a negated term that seems mistyped, judging by the messages so far. */
  nearMiss(): string | undefined;
  /** Throws `invalid_option` if a negated term seems mistyped. A plan calls it after its scan. */
  assertNoNearMiss(): void;
}

/**
 * Warns that a word searched for in the whole body may be hidden by encryption. The first match
 * withdraws the warning, because such a word usually refers to an error's text.
 */
const ENCRYPTED_TEXT_WARNING =
  "Some fields look encrypted, and a filter sees only their ciphertext. Use an unencrypted field.";

/**
 * Compiles a filter.
 *
 * @param nowMs The reference time for `age` and `due`. It is fixed, so that a message cannot age
 *   into the selection between planning and applying.
 * @throws {FilterError} if the filter's text is invalid.
 */
export function compileFilter(where: Where | undefined, nowMs: number): Selection {
  const { terms } = typeof where === "object" && where
    ? where
    : parseFilter(where === undefined ? "" : where);
  if (!Array.isArray(terms)) refuseOption("where", where, "a string or the result of parseFilter");
  const conditions = terms.map((term: FilterTerm) => compileTerm(term, nowMs));
  const warnings = new Set<string>();
  const checkForSlips = createSlipWatcher(conditions, warnings, nowMs);
  const nearMisses = new NearMisses(conditions, warnings, nowMs);
  let hasMatched = false;
  const matchesEveryTerm = (message: ParsedMessage): boolean => {
    for (const condition of conditions) {
      const { term } = condition;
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
      if (termMatches === negated) return false;
    }
    hasMatched = true;
    warnings.delete(ENCRYPTED_TEXT_WARNING);
    return true;
  };
  return {
    warnings,
    hasMatched: () => hasMatched,
    nearMiss: () => nearMisses.first,
    matchesAll: terms.length === 0,
    max: terms.some(selectsSingleRef) ? 1 : Infinity,
    matches(message): boolean {
      const isSelected = matchesEveryTerm(message);
      nearMisses.note(message, isSelected);
      checkForSlips(message);
      return isSelected;
    },
    assertNoNearMiss(): void {
      const { first } = nearMisses;
      if (first !== undefined) throw new BabelQueueError("invalid_option", `Cannot plan: ${first}`);
    },
  };
}

/**
 * Returns the path of the term's field if its value looks encrypted. If the field is missing,
 * checks its ancestors, because an enclosing object may be encrypted as a whole.
 */
export function findEncryptedPath(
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

function selectsSingleRef({ field, negated, operator, values }: FilterTerm): boolean {
  return field === "ref" && !negated && operator !== "~" && values.length === 1 &&
    !values[0]!.includes("*");
}
