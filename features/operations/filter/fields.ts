/**
 * A filter as data: its fields, its operators, and the values that they take.
 *
 * @module
 */

import { unicodeEscape } from "../../../core/hex.ts";

/** The part of a message that a term tests; `text` is the whole body, for a bare word. */
export type FilterField =
  | "urn"
  | "id"
  | "trace"
  | "ref"
  | "queue"
  | "key"
  | "state"
  | "reason"
  | "error"
  | "exception"
  | "cause"
  | "fingerprint"
  | "attempts"
  | "age"
  | "due"
  | "data"
  | "meta"
  | "header"
  | "text";

/** `:` matches a pattern with `*`, `=` is equal, `~` contains in any letter case; the others compare numbers. */
export type FilterOperator = ":" | "=" | "~" | ">" | ">=" | "<" | "<=";

/** One condition. */
export interface FilterTerm {
  /** True negates the condition. */
  readonly negated: boolean;
  /** The field. */
  readonly field: FilterField;
  /** The fields below `data` or `meta`, or the name of a header. */
  readonly path: readonly string[];
  /** The operator. */
  readonly operator: FilterOperator;
  /** The values without their quotes; one of them must match. */
  readonly values: readonly string[];
}

/** A parsed filter. A message matches when all terms do. */
export interface Filter {
  /** The text that it was parsed from. */
  readonly text: string;
  /** The conditions; without any, every message matches. */
  readonly terms: readonly FilterTerm[];
}

/** A filter, as text or parsed. */
export type Where = string | Filter;

/** The fields that have a name in a filter. */
export const FIELDS: readonly FilterField[] = [
  "urn",
  "id",
  "trace",
  "ref",
  "queue",
  "key",
  "state",
  "reason",
  "error",
  "exception",
  "cause",
  "fingerprint",
  "attempts",
  "age",
  "due",
  "data",
  "meta",
  "header",
];

/** The names that the same fields have on the wire. */
export const ALIASES: ReadonlyMap<string, FilterField> = new Map<string, FilterField>([
  ["job", "urn"],
  ["trace_id", "trace"],
  ["headers", "header"],
]);

const INSTANT =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(?:Z|UTC|([+-]\d\d)(?::?(\d\d))?))?$/;

/** The pattern of a unit of a second or more. Its first letter tells which it is. */
export const UNIT = "(?:(?:second|sec|minute|min|hour|day|week)s?|[smhdw])";

const UNIT_MS: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
  w: 604_800_000,
};

/**
 * Reads a duration as a filter does.
 *
 * @param text For instance `90s`, `1h30m` or `1 h 30 min`.
 * @returns Milliseconds; undefined if the text is not valid.
 */
export function durationOf(text: string): number | undefined {
  const part = new RegExp(
    String.raw`(\d{1,15}(?:,\d{3}(?= d))?(?:\.\d{1,15})?) ?(ms|${UNIT})(?: +(?=\d))?`,
    "y",
  );
  let total = 0;
  do {
    const match = part.exec(text);
    if (match === null) return undefined;
    total += Number(match[1]!.replace(",", "")) * (UNIT_MS[match[2]!] ?? UNIT_MS[match[2]![0]!]!);
  } while (part.lastIndex < text.length);
  return total;
}

/**
 * Reads a time as a filter does. A time of day needs its zone, because the operator's zone often
 * differs from the server's.
 *
 * @param text For instance `2030-01-31T09:00+01:00`, `2030-01-31 09:00:00 UTC`, the form of psql, or `2030-01-31` for the start of that day in UTC.
 * @returns Unix milliseconds; undefined if the text is not valid.
 */
export function instantOf(text: string): number | undefined {
  const [, day, time = "00:00", hours = "+00", minutes = "00"] = INSTANT.exec(text) ?? [];
  // `Date` takes 31 February for a day in March.
  if (day === undefined || !new Date(day).toJSON()?.startsWith(day)) return undefined;
  const atMs = Date.parse(`${day}T${time}${hours}:${minutes}`);
  return Number.isNaN(atMs) ? undefined : atMs;
}

/**
 * Reads any time that the command or the inspector prints.
 *
 * @param text What {@linkcode instantOf} reads, `in 3h`, `5 min ago` or `just now`.
 * @param nowMs The current time, in Unix milliseconds.
 * @returns Unix milliseconds; undefined if the text is not valid.
 */
export function momentOf(text: string, nowMs: number): number | undefined {
  if (text === "just now") return nowMs;
  const [, ahead, past] = /^(?:in (.+)|(.+) ago)$/.exec(text) ?? [];
  const ms = durationOf(ahead ?? past ?? "");
  if (ms === undefined) return instantOf(text.replace(/ \(\w+ ago\)$/, ""));
  return ahead ? nowMs + ms : nowMs - ms;
}

/** Reads a number in the syntax of JSON, a long integer as a `bigint`; undefined for another text. */
export function numberOf(text: string): number | bigint | undefined {
  if (text.length > 400 || !/^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(text)) return undefined;
  const number = Number(text);
  return !Number.isSafeInteger(number) && /^-?\d+$/.test(text) ? BigInt(text) : number;
}

/** Writes a value so that the parser reads it back, and a terminal shows all of it. */
export function quoted(value: string): string {
  if (/^[\w.:/@-]+$/.test(value)) return value;
  // A filter is pasted between the single quotes of a shell.
  const hidden = /['\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu;
  const text = value.replace(/["\\]/g, "\\$&");
  return `"${
    text.replace(hidden, (character) => character.split("").map(unicodeEscape).join(""))
  }"`;
}
