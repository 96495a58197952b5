/**
 * Parses the filter language, which docs/reference/filter.md describes. A filter is a list of
 * _terms_ separated by spaces. Each term may be negated with `-` or `!`, and is either
 * `field[.path]<operator>value`, or a _bare word_ or quoted phrase to search for in the body.
 *
 * @module
 */

import { MAX_NAME_LENGTH, truncateText } from "../../../core/shorten.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { FilterError } from "./error.ts";
import {
  ALIASES,
  durationOf,
  FIELDS,
  type Filter,
  type FilterField,
  type FilterOperator,
  type FilterTerm,
  momentOf,
  parseJsonNumber,
  TIME_UNIT_PATTERN,
} from "./fields.ts";

/** A piece of the filter. `value` excludes any quotes, and `start` to `end` includes them. */
interface Token {
  readonly value: string;
  readonly start: number;
  readonly end: number;
}

/**
 * The pieces that continue a duration or time after a space, as in `1h 30m`. Otherwise they would
 * be parsed as bare words, and match nothing.
 */
const TIME_CONTINUATIONS: readonly string[] = [
  String.raw`(?:[\d.]+ ?${TIME_UNIT_PATTERN})+`,
  // Milliseconds count only after seconds. After a larger unit, `5000ms` is text from an error.
  String.raw`(?<=[\d ]s )[\d.]+ ?ms`,
  String.raw`(?<=\d )(?:ms|${TIME_UNIT_PATTERN})`,
  // The time of day after a date, and then its zone.
  String.raw`\d\d?:\d\d\S*`,
  String.raw`(?<=:[\d.]+ )(?:UTC|[+-][\d:]+)`,
  String.raw`ago|\(\w+ ago\)`,
];
/** The unquoted value of `age` or `due`. Unlike other unquoted values, it may contain spaces. */
const TIME_VALUE: RegExp = new RegExp(
  String.raw`(?:in |just )?\S*(?: +(?:${TIME_CONTINUATIONS.join("|")})(?!\S))*`,
  "y",
);

const STATES: readonly string[] = ["ready", "delayed", "inFlight", "parked"];
/** Maps opening to closing quotes. Chat tools and editors turn straight quotes into curly ones. */
const CLOSING_QUOTES: Readonly<Record<string, string>> = { '"': '"', "'": "'", "“": "”", "‘": "’" };
/** Other query languages' operators, with a hint. As bare words they would silently mismatch. */
const HINTS_BY_BOOLEAN_OPERATOR: ReadonlyMap<string, string> = new Map([
  ["and", "all terms must match, so remove this operator"],
  ["&&", "all terms must match, so remove this operator"],
  ["or", "list alternatives with commas after a colon, as in reason:failed,poison"],
  ["||", "list alternatives with commas after a colon, as in reason:failed,poison"],
  ["not", "negate a term with a minus sign, as in -reason:poison"],
]);

/**
 * Parses a filter such as `urn:orders:* reason:failed data.shop:7 error~timeout age>1h`.
 *
 * @param text The filter; an empty one matches every message.
 * @returns The parsed terms, which any `where` option accepts in place of the text.
 * @throws {FilterError} with the position of the error.
 *
 * @example Locate a typo
 * ```ts
 * import { parseFilter } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * assert.equal(parseFilter("reason:failed -data.shop:7").terms.length, 2);
 * assert.throws(() => parseFilter("age>1h reson:failed"), { position: 7, length: 5 });
 * ```
 */
export function parseFilter(text: string): Filter {
  if (typeof text !== "string") refuseOption("where", text, "a filter string");
  return { text, terms: new Parser(text).terms() };
}

class Parser {
  readonly #text: string;
  /** Index of the next unread character. */
  #position = 0;

  constructor(text: string) {
    this.#text = text;
  }

  terms(): FilterTerm[] {
    const terms: FilterTerm[] = [];
    for (this.#consume(/\s*/y); this.#position < this.#text.length; this.#consume(/\s*/y)) {
      terms.push(this.#readTerm());
      const suffix = this.#consume(/\S*/y);
      if (suffix.value !== "") this.#fail(suffix, "a space must follow the closing quote");
    }
    return terms;
  }

  #readTerm(): FilterTerm {
    const sign = this.#consume(/[-!]?/y);
    const negated = sign.value !== "";
    const phrase = this.#readQuoted();
    if (phrase?.value === "") this.#fail(phrase, "the quotes are empty");
    if (phrase) return { negated, field: "text", path: [], operator: "~", values: [phrase.value] };
    const name = this.#consume(/[^\s.:=~<>!]*/y);
    const path = this.#readPath();
    const operator = this.#consume(/(?:!=|!~|==|>=|<=|[:=~<>])?/y);
    if (operator.value === "") {
      // Without an operator this is a bare word, so rewind and read it whole.
      this.#position = name.start;
      return {
        negated,
        field: "text",
        path: [],
        operator: "~",
        values: [this.#readBareWord(sign)],
      };
    }
    const field = this.#resolveField(name, operator, path);
    // Normalize `==` and `!=` to `=`, and `!~` to `~`. The `!` flips `negated` below.
    const baseOperator = operator.value.replace(/^[!=](?=.)/, "") as FilterOperator;
    const values = this.#readValues(
      baseOperator,
      field === "age" || field === "due" ? TIME_VALUE : undefined,
    );
    const pathNames = path.map(({ value }) => value);
    const term = {
      negated: negated !== operator.value.startsWith("!"),
      field,
      // Headers do not nest, so a dot is part of the header's name.
      path: field === "header" ? [pathNames.join(".")] : pathNames,
      operator: baseOperator,
      values: values.map(({ value }) => value),
    };
    for (const value of values) this.#checkValue(term, operator, value);
    return term;
  }

  #readBareWord(sign: Token): string {
    const word = this.#consume(/\S*/y);
    if (word.value === "") this.#fail(sign, `a term must follow '${sign.value}' without a space`);
    const hint = HINTS_BY_BOOLEAN_OPERATOR.get(word.value.toLowerCase());
    if (hint) this.#fail(word, `'${word.value}' is not an operator here; ${hint}`);
    if (/^(data|meta|header)\./.test(word.value)) {
      this.#fail(
        word,
        `expected an operator and a value directly after the field, as in ${word.value}:7`,
      );
    }
    if (/^\(|\*/.test(word.value)) {
      this.#fail(
        word,
        "an unquoted word cannot contain '*' or start with '('; specify a field, " +
          "or put the word in quotes",
      );
    }
    return word.value;
  }

  #readPath(): Token[] {
    const path: Token[] = [];
    while (this.#consume(/\.?/y).value !== "") {
      path.push(this.#readQuoted() ?? this.#consume(/[^\s.:=~<>!]*/y));
    }
    return path;
  }

  #resolveField(name: Token, operator: Token, path: readonly Token[]): FilterField {
    if (name.value === "") {
      this.#fail(operator, "expected a field name directly before the operator");
    }
    const lowerName = name.value.toLowerCase();
    const field = ALIASES.get(lowerName) ?? FIELDS.find((fieldName) => fieldName === lowerName);
    if (field === undefined) {
      this.#fail(name, `${quoted(name.value)} is not a field; ${suggestField(name.value)}`);
    }
    const emptySegment = path.find(({ start, end }) => start === end);
    if (emptySegment) this.#fail(emptySegment, "a name must follow the dot");
    // A token that is as long as its range was not quoted. Quoted names may contain `[` and `*`.
    const patternSegment = path.find(({ value, start, end }) =>
      value.length === end - start && /[[*]/.test(value)
    );
    if (patternSegment) {
      this.#fail(
        patternSegment,
        "a field path cannot contain an unquoted '[' or '*'; write data.items.0.sku for one " +
          "item of a list, or data.items.sku for any item",
      );
    }
    const hasNestedFields = field === "data" || field === "meta" || field === "header";
    if (!hasNestedFields && path[0]) this.#fail(path[0], `'${field}' has no nested fields`);
    // Without a path, only `~` and `!~` are valid, and they search all of `data` or `meta`.
    if (hasNestedFields && !path[0] && (field === "header" || !operator.value.endsWith("~"))) {
      this.#fail(name, `'${field}' needs a nested name, as in ${field}.name:value`);
    }
    return field;
  }

  #readValues(
    operator: FilterOperator,
    pattern: RegExp = operator === ":" ? /[^\s,]*/y : /\S*/y,
  ): Token[] {
    const values: Token[] = [];
    do {
      const value = this.#readQuoted() ?? this.#consume(pattern);
      if (value.start === value.end) {
        this.#fail(value, 'expected a value, with no space before it; write "" for an empty value');
      }
      if (/^[<>=~]/.test(this.#text[value.start]!)) {
        this.#fail(
          value,
          "a term can have only one operator, as in attempts>2; if this " +
            "character is part of the value, put the value in quotes",
        );
      }
      values.push(value);
    } while (operator === ":" && this.#consume(/,?/y).value !== "");
    return values;
  }

  #checkValue({ field, operator }: FilterTerm, operatorToken: Token, valueToken: Token): void {
    const { value } = valueToken;
    const isComparison = /[<>]/.test(operator);
    if (field === "age") {
      if (!isComparison) this.#fail(operatorToken, "'age' takes > or <, as in age>1h");
      if ((durationOf(value) ?? momentOf(value, 0)) !== undefined) return;
      this.#fail(valueToken, `${quoted(value)} is not a duration; write 30s, 15m, 1h30m, 2d or 1w`);
    }
    if (field === "due") {
      if (!isComparison) this.#fail(operatorToken, "'due' takes > or <, as in due<1h");
      if ((durationOf(value) ?? momentOf(value, 0)) !== undefined) return;
      this.#fail(
        valueToken,
        `${quoted(value)} is not a duration or time; write 15m, 2d, 2030-01-31, or a time with a ` +
          "time zone, such as 2030-01-31T09:00Z",
      );
    }
    if (isComparison && !["attempts", "data", "meta", "header"].includes(field)) {
      this.#fail(
        operatorToken,
        `'${field}' is not a numeric field; use the operator ':', '=' or '~'`,
      );
    }
    if ((isComparison || field === "attempts") && parseJsonNumber(value) === undefined) {
      this.#fail(valueToken, `${quoted(value)} is not a number`);
    }
    if (field === "state" && !STATES.includes(value)) {
      this.#fail(
        valueToken,
        `${quoted(value)} is not a state; the states are ${STATES.join(", ")}`,
      );
    }
  }

  /** Reads a quoted string, if one starts here. Unknown escapes are kept, so `"App\Jobs"` works. */
  #readQuoted(): Token | undefined {
    const text = this.#text;
    const start = this.#position;
    const closingQuote = CLOSING_QUOTES[text.charAt(start)];
    if (closingQuote === undefined) return undefined;
    let value = "";
    for (this.#position++; text[this.#position] !== closingQuote;) {
      if (this.#position >= text.length) {
        this.#fail({ value, start, end: text.length }, "the closing quote is missing");
      }
      const charOrEscape = this.#consume(/\\u[0-9a-fA-F]{4}|\\["'\\]|[^]/y).value;
      // The length distinguishes `\uXXXX` from a short escape such as `\"` or a single character.
      value += charOrEscape.length > 2
        ? String.fromCharCode(parseInt(charOrEscape.slice(2), 16))
        : charOrEscape.at(-1);
    }
    this.#position++;
    return { value, start, end: this.#position };
  }

  /** Consumes the text that `pattern` matches at `#position`. It must be sticky and must match. */
  #consume(pattern: RegExp): Token {
    const start = this.#position;
    pattern.lastIndex = start;
    const value = pattern.exec(this.#text)![0];
    this.#position += value.length;
    return { value, start, end: this.#position };
  }

  #fail({ start, end }: Token, reason: string): never {
    throw new FilterError(this.#text, start, end - start, reason);
  }
}

function quoted(value: string): string {
  return `'${truncateText(value, MAX_NAME_LENGTH)}'`;
}

/** Suggests the field closest to a misspelled name, or else lists all fields. */
function suggestField(name: string): string {
  const typedName = name.slice(0, 20).toLowerCase();
  const [closest] = FIELDS.map((field) => ({ field, edits: editDistance(typedName, field) }))
    .filter(({ field, edits }) =>
      edits <= (field.length > 4 ? 2 : 1) || (field.length > 3 && typedName.includes(field))
    )
    .sort((a, b) => a.edits - b.edits);
  if (closest) return `did you mean '${closest.field}'?`;
  return `write data.${name} for a payload field, or put the text in quotes. Valid fields are ` +
    FIELDS.join(", ");
}

/** Counts the insertions, deletions, substitutions and adjacent swaps that turn `a` into `b`. */
function editDistance(a: string, b: string): number {
  const rows = [Array.from({ length: b.length + 1 }, (_, j) => j)];
  for (let i = 1; i <= a.length; i++) {
    const previousRow = rows[i - 1]!;
    const row = [i];
    rows[i] = row;
    for (let j = 1; j <= b.length; j++) {
      const isSwap = i > 1 && j > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      row[j] = Math.min(
        previousRow[j]! + 1,
        row[j - 1]! + 1,
        previousRow[j - 1]! + (a[i - 1] === b[j - 1] ? 0 : 1),
        isSwap ? rows[i - 2]![j - 2]! + 1 : Infinity,
      );
    }
  }
  return rows[a.length]![b.length]!;
}
