/**
 * Finds mistyped exceptions: negated terms that exclude no message, but almost match one.
 *
 * `-data.tenant:Acme` would let a drop take the messages of `acme`, so a plan refuses it, and a
 * listing warns. A term that resembles nothing is left alone, because an exception often has no
 * messages.
 *
 * @module
 */

import { isObject } from "../../../core/fold.ts";
import type { ParsedMessage } from "../model/message.ts";
import type { FilterTerm } from "./fields.ts";
import { findLiteralListSlips, formatTerm } from "./slips.ts";
import { compileTerm, type Condition, readFieldValues, valuesAtPath } from "./term.ts";

/** Shorter words often differ in one letter by design, as `hold` and `holds` do. */
const MIN_LENGTH_FOR_TYPO = 5;
/** Shorter codes often have the same letters in another order, as `SFO` and `SOF` do. */
const MIN_LENGTH_FOR_SWAP = 4;

/** The length at which a message's value is cut in a warning. */
const MAX_QUOTED_LENGTH = 100;

/** Describes how a message almost matches a term. */
interface NearMiss {
  readonly warning: string;
  /**
   * True if the warning claims that the term excludes no message, and so is withdrawn when it does.
   * The warning about a literal list, from `slips.ts`, is true either way.
   */
  readonly isWithdrawnByMatch: boolean;
}

type Finder = (message: ParsedMessage) => NearMiss | undefined;

/** A negated term that has excluded no message so far. */
interface Suspect {
  readonly condition: Condition;
  readonly findNearMiss: Finder;
  /** The first near miss that was found. */
  nearMiss?: NearMiss | undefined;
}

/** Watches the negated terms of one filter during a scan. */
export class NearMisses {
  readonly #suspects = new Set<Suspect>();
  readonly #warnings: Set<string>;

  /** @param warnings The filter's warnings, which this keeps up to date. */
  constructor(conditions: readonly Condition[], warnings: Set<string>, nowMs: number) {
    this.#warnings = warnings;
    for (const condition of conditions.filter(({ term }) => term.negated)) {
      this.#suspects.add({ condition, findNearMiss: createFinder(condition, nowMs) });
    }
  }

  /** Describes the first mistyped exception, judging by the messages seen so far. */
  get first(): string | undefined {
    return [...this.#suspects].find(({ nearMiss }) => nearMiss)?.nearMiss?.warning;
  }

  /** Call it with each scanned message, and whether the whole filter selects it. */
  note(message: ParsedMessage, isSelected: boolean): void {
    for (const suspect of this.#suspects) {
      const { condition, nearMiss } = suspect;
      if (!isSelected && condition.matchesIgnoringNegation(message)) {
        this.#suspects.delete(suspect);
        if (nearMiss?.isWithdrawnByMatch) this.#warnings.delete(nearMiss.warning);
      } else if (isSelected && nearMiss === undefined) {
        suspect.nearMiss = suspect.findNearMiss(message);
        if (suspect.nearMiss) this.#warnings.add(suspect.nearMiss.warning);
      }
    }
  }
}

/** Returns a function that describes how a message almost matches the term, if it does. */
function createFinder(condition: Condition, nowMs: number): Finder {
  const { term } = condition;
  const [literalList] = findLiteralListSlips(condition, nowMs);
  // Searches in the body and in the error ignore letter case already.
  const comparesText = [":", "="].includes(term.operator) &&
    !["text", "error"].includes(term.field);
  const lowerCaseValues = term.values.map((value) => value.toLowerCase());
  const lowerCaseCondition = compileTerm({ ...term, values: lowerCaseValues }, nowMs);
  const isSimilarValue = (value: unknown): value is string =>
    comparesText && typeof value === "string" &&
    (lowerCaseCondition.test(value.toLowerCase()) ||
      term.values.some((typed) => isSimilar(typed, value)));

  const findIntendedTerm = (message: ParsedMessage): FilterTerm | undefined => {
    for (const path of findSimilarPaths(term, message)) {
      const values = readFieldValues({ ...term, path }, message, nowMs);
      const isOtherPath = path.some((name, index) => name !== term.path[index]);
      if (isOtherPath && values.some((value) => value !== undefined && condition.test(value))) {
        return { ...term, path };
      }
      const value = values.find(isSimilarValue);
      if (value !== undefined) {
        return { ...term, path, values: [value.slice(0, MAX_QUOTED_LENGTH)] };
      }
    }
    return undefined;
  };
  return (message) => {
    if (literalList?.affects(message)) {
      return { warning: literalList.warning, isWithdrawnByMatch: false };
    }
    const intended = findIntendedTerm(message);
    if (intended === undefined) return undefined;
    const warning = `${formatTerm(term)} excludes no message, but ${formatTerm(intended)} would. ` +
      "Correct the term, or remove it.";
    return { warning, isWithdrawnByMatch: true };
  };
}

/** Returns the paths in the message that equal or resemble the term's path. */
function findSimilarPaths({ field, path }: FilterTerm, message: ParsedMessage): string[][] {
  if (path.length === 0) return [[]];
  const root = field === "data"
    ? message.data
    : field === "meta"
    ? message.meta
    : message.stored.headers;
  return path.reduce<string[][]>((prefixes, typed) =>
    prefixes.flatMap((prefix) => {
      const keys = valuesAtPath(root, prefix).filter(isObject).flatMap(Object.keys);
      const names = new Set([typed, ...keys.filter((key) => isSimilar(typed, key))]);
      return [...names].map((name) => [...prefix, name]);
    }), [[]]);
}

/**
 * Returns true if two words differ only in letter case and separators, or also in one added,
 * missing or swapped letter. A replaced letter usually makes another word: `ship_id` and `shop_id`.
 */
function isSimilar(typed: string, actual: string): boolean {
  if (!/\p{L}/u.test(typed) || actual.length > 2 * typed.length + 1) return false;
  const [a, b] = [simplify(typed), simplify(actual)];
  if (a === b) return true;
  if (a.length < MIN_LENGTH_FOR_SWAP) return false;
  let index = 0;
  while (a[index] === b[index]) index++;
  const [restOfA, restOfB] = [a.slice(index), b.slice(index)];
  if (restOfA.replace(/^(\p{L})(\p{L})/u, "$2$1") === restOfB) return true;
  return a.length >= MIN_LENGTH_FOR_TYPO &&
    (restOfA.replace(/^\p{L}/u, "") === restOfB || restOfB.replace(/^\p{L}/u, "") === restOfA);
}

function simplify(word: string): string {
  return word.toLowerCase().replace(/[-_ ]/g, "");
}
