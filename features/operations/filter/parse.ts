/**
 * The parser of the filter language. docs/reference/filter.md describes the language.
 *
 * @module
 */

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
  numberOf,
  UNIT,
} from "./fields.ts";

/** A piece of the text: its content without quotes, and its place. */
interface Token {
  readonly value: string;
  readonly start: number;
  readonly end: number;
}

/** A duration or a time goes on over spaces, as in `1h 30m`. As bare words, its further parts would match nothing. */
const TIME_PARTS: readonly string[] = [
  String.raw`(?:[\d.]+ ?${UNIT})+`,
  // After a larger unit, `5000ms` is a word of an error message.
  String.raw`(?<=[\d ]s )[\d.]+ ?ms`,
  String.raw`(?<=\d )(?:ms|${UNIT})`,
  // The time of day after a date, and then its zone.
  String.raw`\d\d?:\d\d\S*`,
  String.raw`(?<=:[\d.]+ )(?:UTC|[+-][\d:]+)`,
  String.raw`ago|\(\w+ ago\)`,
];
const TIME: RegExp = new RegExp(
  String.raw`(?:in |just )?\S*(?: +(?:${TIME_PARTS.join("|")})(?!\S))*`,
  "y",
);

const STATES: readonly string[] = ["ready", "delayed", "inFlight", "parked"];
/** The quotes that close each opening one. A chat or a text editor turns straight quotes into curly ones. */
const QUOTES: Readonly<Record<string, string>> = { '"': '"', "'": "'", "“": "”", "‘": "’" };
/** Words of other languages. As bare words they would silently match other messages. */
const CONNECTIVES: ReadonlyMap<string, string> = new Map([
  ["and", "all terms must match, so leave it out"],
  ["&&", "all terms must match, so leave it out"],
  ["or", "after a colon, a comma lists alternatives, as in reason:failed,poison"],
  ["||", "after a colon, a comma lists alternatives, as in reason:failed,poison"],
  ["not", "a minus negates a term, as in -reason:poison"],
]);

/**
 * Parses a filter such as `urn:orders:* reason:failed data.shop:7 error~timeout age>1h`.
 *
 * @param text The filter; an empty one matches every message.
 * @returns The filter as data.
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
  #at = 0;

  constructor(text: string) {
    this.#text = text;
  }

  terms(): FilterTerm[] {
    const terms: FilterTerm[] = [];
    for (this.#take(/\s*/y); this.#at < this.#text.length; this.#take(/\s*/y)) {
      terms.push(this.#term());
      const rest = this.#take(/\S*/y);
      if (rest.value !== "") this.#fail(rest, "a space must follow the closing quote");
    }
    return terms;
  }

  #term(): FilterTerm {
    const sign = this.#take(/[-!]?/y);
    const negated = sign.value !== "";
    const phrase = this.#quoted();
    if (phrase?.value === "") this.#fail(phrase, "the quotes are empty");
    if (phrase) return { negated, field: "text", path: [], operator: "~", values: [phrase.value] };
    const name = this.#take(/[^\s.:=~<>!]*/y);
    const path = this.#path();
    const operator = this.#take(/(?:!=|!~|==|>=|<=|[:=~<>])?/y);
    if (operator.value === "") {
      this.#at = name.start;
      return { negated, field: "text", path: [], operator: "~", values: [this.#word(sign)] };
    }
    const field = this.#field(name, operator, path);
    const plain = operator.value.replace(/^[!=](?=.)/, "") as FilterOperator;
    const values = this.#values(plain, field === "age" || field === "due" ? TIME : undefined);
    const names = path.map(({ value }) => value);
    const term = {
      negated: negated !== operator.value.startsWith("!"),
      field,
      path: field === "header" ? [names.join(".")] : names,
      operator: plain,
      values: values.map(({ value }) => value),
    };
    for (const value of values) this.#check(term, operator, value);
    return term;
  }

  #word(sign: Token): string {
    const word = this.#take(/\S*/y);
    if (word.value === "") this.#fail(sign, `a term must follow '${sign.value}' without a space`);
    const hint = CONNECTIVES.get(word.value.toLowerCase());
    if (hint) this.#fail(word, `'${word.value}' is not an operator here; ${hint}`);
    if (/^(data|meta|header)\./.test(word.value)) {
      this.#fail(
        word,
        `an operator and a value must follow without a space, as in ${word.value}:7`,
      );
    }
    if (/^\(|\*/.test(word.value)) {
      this.#fail(word, "a bare word has no '*' and no '('; name a field, or put it in quotes");
    }
    return word.value;
  }

  #path(): Token[] {
    const path: Token[] = [];
    while (this.#take(/\.?/y).value !== "") {
      path.push(this.#quoted() ?? this.#take(/[^\s.:=~<>!]*/y));
    }
    return path;
  }

  #field(name: Token, operator: Token, path: readonly Token[]): FilterField {
    if (name.value === "") this.#fail(operator, "a field must come before it, without a space");
    const lower = name.value.toLowerCase();
    const field = ALIASES.get(lower) ?? FIELDS.find((known) => known === lower);
    if (field === undefined) {
      this.#fail(name, `'${name.value}' is not a field; ${advice(name.value)}`);
    }
    const empty = path.find(({ start, end }) => start === end);
    if (empty) this.#fail(empty, "a name must follow the dot");
    const bracket = path.find(({ value, start, end }) =>
      value.length === end - start && /[[*]/.test(value)
    );
    if (bracket) {
      this.#fail(bracket, "write data.items.0.sku for one item of a list, data.items.sku for any");
    }
    const nests = field === "data" || field === "meta" || field === "header";
    if (!nests && path[0]) this.#fail(path[0], `'${field}' has no nested fields`);
    if (nests && !path[0] && (field === "header" || !operator.value.endsWith("~"))) {
      this.#fail(name, `'${field}' needs a name, as in ${field}.name:value`);
    }
    return field;
  }

  #values(
    operator: FilterOperator,
    pattern: RegExp = operator === ":" ? /[^\s,]*/y : /\S*/y,
  ): Token[] {
    const values: Token[] = [];
    do {
      const value = this.#quoted() ?? this.#take(pattern);
      if (value.start === value.end) {
        this.#fail(value, 'a value must follow without a space; "" is the empty one');
      }
      if (/^[<>=~]/.test(this.#text[value.start]!)) {
        this.#fail(value, "a term has one operator, as in attempts>2; or put the value in quotes");
      }
      values.push(value);
    } while (operator === ":" && this.#take(/,?/y).value !== "");
    return values;
  }

  #check({ field, operator }: FilterTerm, sign: Token, token: Token): void {
    const { value } = token;
    const compares = /[<>]/.test(operator);
    if (field === "age") {
      if (!compares) this.#fail(sign, "'age' takes > or <, as in age>1h");
      if ((durationOf(value) ?? momentOf(value, 0)) !== undefined) return;
      this.#fail(token, `'${value}' is not a duration; write 30s, 15m, 1h30m, 2d or 1w`);
    }
    if (field === "due") {
      if (!compares) this.#fail(sign, "'due' takes > or <, as in due<1h");
      if ((durationOf(value) ?? momentOf(value, 0)) !== undefined) return;
      this.#fail(
        token,
        `'${value}' is not a duration or time; write 15m, 2d, 2030-01-31 or, with its zone, 2030-01-31T09:00Z`,
      );
    }
    if (compares && !["attempts", "data", "meta", "header"].includes(field)) {
      this.#fail(sign, `'${field}' is not a number; it takes :, = or ~`);
    }
    if ((compares || field === "attempts") && numberOf(value) === undefined) {
      this.#fail(token, `'${value}' is not a number`);
    }
    if (field === "state" && !STATES.includes(value)) {
      this.#fail(token, `'${value}' is not a state; the states are ${STATES.join(", ")}`);
    }
  }

  /** Reads a text in quotes, if one begins here. An unknown escape stays, so that `"App\Jobs"` works. */
  #quoted(): Token | undefined {
    const text = this.#text;
    const start = this.#at;
    const close = QUOTES[text.charAt(start)];
    if (close === undefined) return undefined;
    let value = "";
    for (this.#at++; text[this.#at] !== close;) {
      if (this.#at >= text.length) {
        this.#fail({ value, start, end: text.length }, "the quote is not closed");
      }
      const unit = this.#take(/\\u[0-9a-fA-F]{4}|\\["'\\]|[^]/y).value;
      value += unit.length > 2 ? String.fromCharCode(parseInt(unit.slice(2), 16)) : unit.at(-1);
    }
    return { value, start, end: ++this.#at };
  }

  /** Reads what a sticky pattern matches here; each pattern also matches nothing or any character. */
  #take(pattern: RegExp): Token {
    const start = pattern.lastIndex = this.#at;
    const value = pattern.exec(this.#text)![0];
    return { value, start, end: this.#at += value.length };
  }

  #fail({ start, end }: Token, why: string): never {
    throw new FilterError(this.#text, start, end - start, why);
  }
}

/** Names the nearest field, or else all of them. */
function advice(name: string): string {
  const typed = name.slice(0, 20).toLowerCase();
  const [near] = FIELDS.map((field) => ({ field, edits: distance(typed, field) }))
    .filter(({ field, edits }) =>
      edits <= (field.length > 4 ? 2 : 1) || (field.length > 3 && typed.includes(field))
    )
    .sort((a, b) => a.edits - b.edits);
  if (near) return `did you mean '${near.field}'?`;
  return `write data.${name} for a field of the data, or put the text in quotes. The fields are ${
    FIELDS.join(", ")
  }`;
}

/** Counts the letters to add, remove, change or swap. */
function distance(a: string, b: string): number {
  const rows = [Array.from({ length: b.length + 1 }, (_, j) => j)];
  for (let i = 1; i <= a.length; i++) {
    const above = rows[i - 1]!;
    const row = rows[i] = [i];
    for (let j = 1; j <= b.length; j++) {
      const swapped = i > 1 && j > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      row[j] = Math.min(
        above[j]! + 1,
        row[j - 1]! + 1,
        above[j - 1]! + (a[i - 1] === b[j - 1] ? 0 : 1),
        swapped ? rows[i - 2]![j - 2]! + 1 : Infinity,
      );
    }
  }
  return rows[a.length]![b.length]!;
}
