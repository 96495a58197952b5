/**
 * Helps an edit keep the _literal_ of a number, which is its text in the JSON.
 *
 * The tools pass literals as _raw_ values (`JSON.rawJSON`), which are written verbatim. A user's
 * `change` sees parsed numbers instead, so a _long_ fraction, with more digits than a double holds,
 * reaches it rounded. If `change` only moves such a number, the edit restores its digits.
 *
 * @module
 */

import {
  exactNumber,
  isContainer,
  isExactNumber,
  mapMembers,
  parseWithLiterals,
} from "../../../core/exact_numbers.ts";
import { parseExactly, printsAlike } from "../../../core/numbers.ts";

/** A double holds every decimal number with this many significant digits. */
const EXACT_DIGITS = 15;

/** The literals of long numbers that have moved, as raw values, by their rounded value. */
export type MovedNumbers = ReadonlyMap<number, unknown>;

export function holdsRaw(value: unknown): boolean {
  return isExactNumber(value) || (isContainer(value) && Object.values(value).some(holdsRaw));
}

/** Returns `parsed`, the JSON form of `source`, with the raw values and long bigints put back. */
export function withExactValues(parsed: unknown, source: unknown): unknown {
  if (isExactNumber(source)) return source;
  if (typeof source === "bigint" && typeof parsed === "number") {
    return Number.isSafeInteger(parsed) ? parsed : source;
  }
  if (!isContainer(parsed)) return parsed;
  return mapMembers(parsed, (member, name) => withExactValues(member, memberOf(source, name)));
}

/**
 * Finds the long numbers of `oldText` that are no longer at their position in `value`. It omits a
 * number if a different literal with the same rounded value has moved too.
 */
export function findMovedNumbers(oldText: string, value: unknown): MovedNumbers {
  const moved = new Map<number, unknown>();
  // This quick test saves parsing. A long number has at least 16 digits.
  if (!/[\d.]{16}/.test(oldText)) return moved;
  // Null marks a number to which different literals are rounded.
  const literalByNumber = new Map<number, string | null>();
  const visit = (old: unknown, current: unknown): void => {
    if (isContainer(old)) {
      for (const [name, member] of Object.entries(old)) visit(member, memberOf(current, name));
    } else if (isExactNumber(old) && Number(old.rawJSON) !== current) {
      const number = Number(old.rawJSON);
      const isAmbiguous = literalByNumber.has(number) &&
        literalByNumber.get(number) !== old.rawJSON;
      literalByNumber.set(number, isAmbiguous ? null : old.rawJSON);
    }
  };
  visit(parseWithLiterals(oldText), value);
  for (const [number, literal] of literalByNumber) {
    if (literal !== null && isLongFraction(literal)) moved.set(number, exactNumber(literal));
  }
  return moved;
}

export function withMovedNumbers(value: unknown, moved: MovedNumbers): unknown {
  if (typeof value === "number") return moved.get(value) ?? value;
  if (moved.size === 0 || !isContainer(value)) return value;
  return mapMembers(value, (member) => withMovedNumbers(member, moved));
}

/**
 * Returns true if `value` has a new bigint or raw integer that prints like a number with another
 * value. Those in `oldText` do not count, because `change` gets even long numbers as bigints.
 */
export function addsAmbiguousInteger(oldText: string, value: unknown): boolean {
  const ambiguous = exactIntegersIn(value).filter((integer) =>
    printsAlike(integer) && BigInt(Number(integer)) !== integer
  );
  if (ambiguous.length === 0) return false;
  const oldIntegers = new Set(exactIntegersIn(parseExactly(oldText)));
  return ambiguous.some((integer) => !oldIntegers.has(integer));
}

function exactIntegersIn(value: unknown): bigint[] {
  if (typeof value === "bigint") return [value];
  if (isExactNumber(value)) return exactIntegersIn(parseExactly(value.rawJSON));
  return isContainer(value) ? Object.values(value).flatMap(exactIntegersIn) : [];
}

/** Integers do not count, because `change` gets the long ones as bigints. */
function isLongFraction(literal: string): boolean {
  const digits = literal.replace(/[eE].*|[-.]/g, "");
  const significantDigits = /[1-9](?:\d*[1-9])?/.exec(digits)?.[0] ?? "";
  return /[.eE]/.test(literal) && significantDigits.length > EXACT_DIGITS;
}

/** Unlike `getOwnMember`, this also reads a class instance, which a user's `change` may return. */
function memberOf(value: unknown, name: string): unknown {
  return Object.hasOwn(Object(value), name) ? Object(value)[name] : undefined;
}
