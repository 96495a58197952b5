/**
 * Warns of _slips_: valid filter terms that probably do not select what their author meant.
 *
 * A guess at the intent could make a drop select more, so such a term keeps its literal meaning.
 * The warning appears only when a message shows the difference, and suggests the form that works.
 * To _spare_ a message is to exclude it with a negated term, for example from a drop.
 *
 * @module
 */

import { causesIn } from "../model/frames.ts";
import type { ParsedMessage } from "../model/message.ts";
import { type FilterTerm, quoteIfNeeded } from "./fields.ts";
import { compileTerm, type Condition, isOnlyInFrames, plainWordOf } from "./term.ts";

/** One way in which a term may differ from what its author meant. */
interface Slip {
  readonly warning: string;
  /** Returns true if the term and its probable meaning give different results for the message. */
  affects(message: ParsedMessage): boolean;
  /** Returns true if the message shows that the term is meant as written. This ends the warning. */
  isRefutedBy?(message: ParsedMessage): boolean;
}

/** Returns a function to call with each scanned message. It keeps `warnings` up to date. */
export function createSlipWatcher(
  conditions: readonly Condition[],
  warnings: Set<string>,
  nowMs: number,
): (message: ParsedMessage) => void {
  const slipsByCondition = conditions.map((condition) => ({
    condition,
    slips: [
      findStackFrameSlips,
      findNestedCauseSlips,
      findErrorClassSlips,
      findEmptyVariableSlips,
      findLiteralListSlips,
    ]
      .flatMap((findSlips) => findSlips(condition, nowMs)),
  }));
  const suspectedSlips = new Set(slipsByCondition.flatMap(({ slips }) => slips));
  // A slip is harmless if another term excludes the message anyway. So a message counts only if
  // every term either selects it, or has a slip that affects it.
  const isRelevant = (message: ParsedMessage): boolean =>
    slipsByCondition.every(({ condition, slips }) =>
      condition.matchesIgnoringNegation(message) !== condition.term.negated ||
      slips.some((slip) => slip.affects(message))
    );
  return (message) => {
    for (const slip of suspectedSlips) {
      if (slip.isRefutedBy?.(message) && isRelevant(message)) {
        suspectedSlips.delete(slip);
        warnings.delete(slip.warning);
      } else if (!warnings.has(slip.warning) && slip.affects(message) && isRelevant(message)) {
        warnings.add(slip.warning);
      }
    }
  };
}

/**
 * A search for a single plain word such as `timeout` ignores the error's stack frames, but the
 * negated search includes them. Either may surprise the author if the word is only in a frame.
 */
function findStackFrameSlips({ term }: Condition, nowMs: number): Slip[] {
  const unnegatedCondition = compileTerm({ ...term, negated: false }, nowMs);
  return term.values.flatMap((value): Slip[] => {
    const word = plainWordOf(term, value);
    if (word === undefined) return [];
    const affects = (message: ParsedMessage): boolean =>
      isOnlyInFrames(term, word, message) && !unnegatedCondition.matchesIgnoringNegation(message);
    if (term.negated) {
      const warning =
        `${formatTerm(term)} also excludes messages that have '${word}' only in a stack frame. ` +
        "To exclude fewer messages, quote more of the error text.";
      return [{ warning, affects }];
    }
    const wordCondition = compileTerm({ ...term, values: [value] }, nowMs);
    return [{
      warning: `'${word}' occurs only in stack frames, which a search for a plain word ignores. ` +
        `To match a frame, write error:"at *${word}"`,
      affects,
      isRefutedBy: (message) =>
        message.deadLetter !== null && wordCondition.matchesIgnoringNegation(message),
    }];
  });
}

/**
 * Listings show an error's `Caused by:` chain, and the `groups` operation masks numbers and ids in
 * it, as in `Order <n>`. A user may paste that text into a filter, where it misses: the field
 * `cause` holds only the outermost error's masked message, and the field `error` has no masks.
 */
function findNestedCauseSlips(
  { term, matchesIgnoringNegation: hits }: Condition,
  nowMs: number,
): Slip[] {
  // Turn each mask, and the ellipsis of a truncated text, into a wildcard.
  const values = (term.negated ? splitAtCommas(term) : term.values)
    .map((value) => value.replace(/<(?:n|id|email)>|…$/g, "*"));
  const hasMask = term.values.some((value) => /<(?:n|id|email)>/.test(value));
  if (term.field !== "cause" && !(hasMask && ["error", "text"].includes(term.field))) return [];
  const intended = compileTerm({ ...term, field: "error", operator: ":", values }, nowMs);
  return [{
    warning: `${formatTerm(term)} does not match the "Caused by" lines in some messages' errors. ` +
      `To match those lines too, write ${formatTerm(intended.term)}`,
    affects: (message) => causesIn(message.error).some(intended.test) && !hits(message),
  }];
}

/**
 * Lists of jobs show an error as `TypeError: …`, but a dead letter stores the class in `exception`.
 * If `error` matched the class too, a saved drop of `error~timeout` would select more.
 */
function findErrorClassSlips({ term, matchesIgnoringNegation: hits }: Condition): Slip[] {
  if (term.field !== "error") return [];
  return term.values.flatMap((value): Slip[] => {
    const className = /^([\w.\\$]+)(?::|$)/.exec(value)?.[1];
    if (className === undefined) return [];
    const intended: FilterTerm = {
      ...term,
      field: "exception",
      operator: "~",
      values: [className],
    };
    // Other languages store a qualified name, such as `java.io.IOException`.
    const hasClass = ({ deadLetter }: ParsedMessage): boolean =>
      [deadLetter?.exception, deadLetter?.exception.split(/[.\\]/).at(-1)]
        .some((name) => name?.toLowerCase() === className.toLowerCase());
    return [{
      warning: `${formatTerm(term)} searches the error's message, but not its class. ` +
        `To match the class, write ${formatTerm(intended)}`,
      affects: (message) => hasClass(message) && !hits(message),
    }];
  });
}

/** With an empty shell variable, `*$NAME*` becomes `**`, which matches everything. */
function findEmptyVariableSlips({ term, matchesIgnoringNegation: hits }: Condition): Slip[] {
  if (term.operator !== ":" || !term.values.includes("**")) return [];
  return [{
    warning: `The pattern in ${formatTerm(term)} matches any value. Did a variable expand to an ` +
      "empty string?",
    affects: hits,
  }];
}

/**
 * Splits a term's values at commas, as if they were lists. A comma before a space is part of a
 * sentence and does not split. A lone `*` is left out, because it is a common literal value.
 */
function splitAtCommas({ values }: FilterTerm): string[] {
  return values.flatMap((value) => value.split(/,(?! )/)).filter((item) =>
    item !== "" && item !== "*"
  );
}

/**
 * Lists, wildcards and short URNs work only after `:`. After `=` or `~` they are literal text, so a
 * negated term such as `data.shop!=7,8` spares nothing.
 */
export function findLiteralListSlips(
  { term, matchesIgnoringNegation: hits }: Condition,
  nowMs: number,
): Slip[] {
  const { negated, field, operator } = term;
  if (!negated || (operator !== "=" && operator !== "~")) return [];
  const values = splitAtCommas(term);
  const allowsColonOperator = field !== "text" &&
    (term.path.length > 0 || !["data", "meta"].includes(field));
  const intendedTerms: FilterTerm[] = operator === "=" || field === "error"
    ? [{ ...term, operator: ":", values }]
    : values.map((value) =>
      allowsColonOperator && value.includes("*")
        ? { ...term, operator: ":", values: [`*${value}*`.replaceAll("**", "*")] }
        : { ...term, values: [value] }
    );
  const conditions = intendedTerms.map((intendedTerm) => compileTerm(intendedTerm, nowMs));
  return [{
    warning:
      `${formatTerm(term)} treats its value as one literal string, without lists, wildcards ` +
      "or short URNs, so some messages that you may mean to exclude still match. To exclude " +
      "them, write " +
      intendedTerms.map(formatTerm).join(" "),
    affects: (message) =>
      conditions.some((condition) => condition.matchesIgnoringNegation(message)) && !hits(message),
  }];
}

/** Formats a term in filter syntax, so that it parses back. */
export function formatTerm({ negated, field, path, operator, values }: FilterTerm): string {
  const sign = negated ? "-" : "";
  // `quoteIfNeeded` leaves text such as `a.b` bare. Here that could parse as syntax, so force the quotes.
  const formatWord = (text: string): string =>
    /^\w+$/.test(text) ? text : quoteIfNeeded(text).replace(/^[^"].*/, '"$&"');
  if (field === "text") return sign + formatWord(values[0]!);
  const items = values.map((value) => /^[\w.:/@*-]+$/.test(value) ? value : quoteIfNeeded(value));
  return sign + [field, ...path.map(formatWord)].join(".") + operator + items.join(",");
}
