/**
 * Tests messages against a filter.
 *
 * @module
 */

import { refuseOption } from "../../../internal/util/option_checks.ts";
import type { Examined } from "../model/message.ts";
import { causesIn } from "../model/frames.ts";
import { FilterError } from "./error.ts";
import { type FilterField, type FilterTerm, quoted, type Where } from "./fields.ts";
import { parseFilter } from "./parse.ts";
import { slipWatcher } from "./slips.ts";
import { below, conditionOf, valuesOf } from "./term.ts";

/** A filter that is ready to test messages. */
export interface Selection {
  /** True when the filter has no term. */
  readonly all: boolean;
  /** Maximum number of matches. Copies that are equal in every byte share a `ref`, which names one of them. */
  readonly max: number;
  /** Names the terms that have met a ciphertext so far, or that probably select other messages than were meant. */
  readonly warnings: ReadonlySet<string>;
  /** Returns true once a message has matched. */
  hasMatched(): boolean;
  /** @throws {FilterError} when the answer differs because a term has lost a message that it matched in 0.3.0. */
  matches(message: Examined): boolean;
}

/** A bare word usually means an error's text, so this is said only while nothing has matched. */
const HIDDEN_WORD =
  "Some fields look encrypted, and a filter sees only their ciphertext. Use an unencrypted field.";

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
  const conditions = terms.map((term: FilterTerm) => conditionOf(term, nowMs));
  // Release 0.3.0 had no `fingerprint`, so a filter with one has only today's meaning.
  const mayBeOld = !terms.some(({ field }) => field === "fingerprint");
  const warnings = new Set<string>();
  const noteSlips = slipWatcher(conditions, warnings, nowMs);
  let hasMatched = false;
  return {
    warnings,
    hasMatched: () => hasMatched,
    all: terms.length === 0,
    max: terms.some(namesOne) ? 1 : Infinity,
    matches(message): boolean {
      noteSlips(message);
      let [now, before] = [true, true];
      let changed: ChangedField | undefined;
      for (const condition of conditions) {
        const { term, test } = condition;
        const { field, negated } = term;
        const values = valuesOf(term, message, nowMs);
        const hits = condition.hits(message, values);
        const encrypted = !hits && field === "data" && encryptedPathOf(message, term, values);
        if (encrypted) {
          warnings.add(
            `data.${encrypted} looks encrypted, and a filter sees only the ciphertext. Use an unencrypted field.`,
          );
        }
        const mayHideWord = !hits && field === "text" && !hasMatched && !warnings.has(HIDDEN_WORD);
        if (mayHideWord && message.text.split('"').some((text) => mayHide(text, term))) {
          warnings.add(HIDDEN_WORD);
        }
        const isLost = !hits && mayBeOld && hasChanged(field) && test(message.former(field)) &&
          !values.some(test);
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

/** Returns the path of a field that looks encrypted. A missing field may be inside an object that is encrypted as a whole. */
function encryptedPathOf(
  message: Examined,
  term: FilterTerm,
  values: readonly unknown[],
): string | undefined {
  if (values.some((value) => mayHide(value, term))) return term.path.join(".");
  if (values.length > 0 || term.path.length <= 1) return undefined;
  const path = term.path.slice(0, -1);
  return encryptedPathOf(message, { ...term, path }, below(message.data, path));
}

/** Returns true if a value may be the ciphertext of what a term looks for. */
function mayHide(value: unknown, term: FilterTerm): boolean {
  if (!looksEncrypted(value) || term.values.every(looksEncrypted)) return false;
  // As a ciphertext, the 32 bytes of a SHA-256 checksum would have room for only four characters.
  const isChecksum = /^[^:=]{43}=$/.test(String(value));
  return !isChecksum || /[<>]/.test(term.operator) || term.values.some(({ length }) => length <= 4);
}

/** Base64 of a nonce, a value and a tag, perhaps behind the id of its key and a colon. */
function looksEncrypted(value: unknown): boolean {
  if (typeof value !== "string") return false;
  const text = value.slice(value.lastIndexOf(":") + 1);
  if (text.length < 40 || text.length % 4 !== 0) return false;
  // Two of five random characters are capitals. A path has few, and a digest in hex has one case.
  return /^(?=.*[a-z])[A-Za-z0-9+/]+={0,2}$/.test(text) &&
    text.replace(/[^A-Z]/g, "").length > text.length / 6;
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
  const hasCauses = field === "cause" && causesIn(message.error).length > 0;
  const hint = hasCauses ? ". To search what caused the error, write error~ instead" : "";
  return new FilterError(text, position, field.length, why + hint);
}

function namesOne({ field, negated, operator, values }: FilterTerm): boolean {
  return field === "ref" && !negated && operator !== "~" && values.length === 1 &&
    !values[0]!.includes("*");
}
