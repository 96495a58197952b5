/**
 * Warns of terms that are valid, but probably select other messages than their author means.
 *
 * A saved filter must never take more than it did, so such a term keeps its meaning. The warning
 * comes only when a message shows the difference, and names the form that works.
 *
 * @module
 */

import { causesIn } from "../model/frames.ts";
import type { Examined } from "../model/message.ts";
import { type FilterTerm, quoted } from "./fields.ts";
import { type Condition, conditionOf, isOnlyInFrames, plainWordOf } from "./term.ts";

/** One way to misunderstand a term. */
interface Slip {
  readonly warning: string;
  /** True for a message on which the term and its probable meaning differ. */
  affects(message: Examined): boolean;
  /** True for a message which shows that the term means what it says. */
  isRefutedBy?(message: Examined): boolean;
}

/** Returns a function that updates `warnings` for each message that it is given. */
export function slipWatcher(
  conditions: readonly Condition[],
  warnings: Set<string>,
  nowMs: number,
): (message: Examined) => void {
  const watched = conditions.map((condition) => ({
    condition,
    slips: [frameSlips, causeSlips, emptySlips, listSlips].flatMap((slipsOf) =>
      slipsOf(condition, nowMs)
    ),
  }));
  const open = new Set(watched.flatMap(({ slips }) => slips));
  // A slip does no harm where another term rules the message out anyway.
  const isCandidate = (message: Examined): boolean =>
    watched.every(({ condition, slips }) =>
      condition.hits(message) !== condition.term.negated ||
      slips.some((slip) => slip.affects(message))
    );
  return (message) => {
    for (const slip of open) {
      if (slip.isRefutedBy?.(message) && isCandidate(message)) {
        open.delete(slip);
        warnings.delete(slip.warning);
      } else if (!warnings.has(slip.warning) && slip.affects(message) && isCandidate(message)) {
        warnings.add(slip.warning);
      }
    }
  };
}

/** A plain word is not searched in stack frames, but its negation is. */
function frameSlips({ term }: Condition, nowMs: number): Slip[] {
  const positive = conditionOf({ ...term, negated: false }, nowMs);
  return term.values.flatMap((value): Slip[] => {
    const word = plainWordOf(term, value);
    if (word === undefined) return [];
    const affects = (message: Examined): boolean =>
      isOnlyInFrames(term, word, message) && !positive.hits(message);
    if (term.negated) {
      const warning =
        `${written(term)} also spares messages that have '${word}' only in a stack frame. ` +
        "To spare fewer, quote more of the error's message.";
      return [{ warning, affects }];
    }
    const alone = conditionOf({ ...term, values: [value] }, nowMs);
    return [{
      warning: `'${word}' occurs only in stack frames, where a plain word is not searched. ` +
        `To select by a frame, write error:"at *${word}"`,
      affects,
      isRefutedBy: (message) => message.deadLetter !== null && alone.hits(message),
    }];
  });
}

/**
 * Lists show what caused an error, and groups show it with masks such as `<n>`. But the field
 * `cause` is only the masked message, and the field `error` has no masks.
 */
function causeSlips({ term, hits }: Condition, nowMs: number): Slip[] {
  const values = (term.negated ? itemsOf(term) : term.values)
    .map((value) => value.replace(/<(?:n|id|email)>|…$/g, "*"));
  const hasMask = term.values.some((value) => /<(?:n|id|email)>/.test(value));
  if (term.field !== "cause" && !(hasMask && ["error", "text"].includes(term.field))) return [];
  const meant = conditionOf({ ...term, field: "error", operator: ":", values }, nowMs);
  return [{
    warning: `${written(term)} misses what caused the errors of some messages. ` +
      `To test that too, write ${written(meant.term)}`,
    affects: (message) => causesIn(message.error).some(meant.test) && !hits(message),
  }];
}

/** An empty variable between two stars leaves a pattern that matches everything. */
function emptySlips({ term, hits }: Condition): Slip[] {
  if (term.operator !== ":" || !term.values.includes("**")) return [];
  return [{
    warning: `The pattern of ${written(term)} matches any value. Is a variable empty?`,
    affects: hits,
  }];
}

/** Reads the values as lists. A comma before a space belongs to a sentence, and a star alone is a common value. */
function itemsOf({ values }: FilterTerm): string[] {
  return values.flatMap((value) => value.split(/,(?! )/)).filter((one) =>
    one !== "" && one !== "*"
  );
}

/** Lists, stars and short URNs work only after a colon. Elsewhere their negation spares nothing. */
function listSlips({ term, hits }: Condition, nowMs: number): Slip[] {
  const { negated, field, operator } = term;
  if (!negated || (operator !== "=" && operator !== "~")) return [];
  const values = itemsOf(term);
  const takesColon = field !== "text" &&
    (term.path.length > 0 || !["data", "meta"].includes(field));
  const meant: FilterTerm[] = operator === "=" || field === "error"
    ? [{ ...term, operator: ":", values }]
    : values.map((value) =>
      takesColon && value.includes("*")
        ? { ...term, operator: ":", values: [`*${value}*`.replaceAll("**", "*")] }
        : { ...term, values: [value] }
    );
  const conditions = meant.map((one) => conditionOf(one, nowMs));
  return [{
    warning: `${written(term)} takes its value as one literal text, and so does not spare ` +
      `all that it names. To spare those messages, write ${meant.map(written).join(" ")}`,
    affects: (message) => conditions.some((one) => one.hits(message)) && !hits(message),
  }];
}

/** Writes a term so that the parser reads it back. */
function written({ negated, field, path, operator, values }: FilterTerm): string {
  const sign = negated ? "-" : "";
  const asWord = (text: string): string =>
    /^\w+$/.test(text) ? text : quoted(text).replace(/^[^"].*/, '"$&"');
  if (field === "text") return sign + asWord(values[0]!);
  const list = values.map((value) => /^[\w.:/@*-]+$/.test(value) ? value : quoted(value));
  return sign + [field, ...path.map(asWord)].join(".") + operator + list.join(",");
}
