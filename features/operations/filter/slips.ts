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
    slips: [frameSlips, causeSlips, listSlips].flatMap((slipsOf) => slipsOf(condition, nowMs)),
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

/** The field `cause` is the masked message, and not the error's own cause, which lists show. */
function causeSlips({ term, hits }: Condition, nowMs: number): Slip[] {
  if (term.field !== "cause") return [];
  const operator = term.operator === ":" ? ":" : "~";
  const meant = conditionOf({ ...term, field: "error", operator }, nowMs);
  return [{
    warning: `${written(term)} tests only the message of an error, and not what caused it. ` +
      `To test both, write ${written(meant.term)}`,
    affects: (message) => causesIn(message.error).some(meant.test) && !hits(message),
  }];
}

/** Lists, stars and short URNs work only after a colon. Elsewhere their negation spares nothing. */
function listSlips({ term, hits }: Condition, nowMs: number): Slip[] {
  const { negated, field, operator } = term;
  if (!negated || (operator !== "=" && operator !== "~")) return [];
  // A comma before a space belongs to a sentence, and a star alone is a common value.
  const values = term.values.flatMap((value) => value.split(/,(?! )/))
    .filter((value) => value !== "" && value !== "*");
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
