/**
 * The types of a parsed filter, and the parsers for its values: durations, times and numbers. A
 * filter such as `reason:failed age>1h` selects messages, and each of its conditions is a _term_.
 *
 * @module
 */

import { unicodeEscape } from "../../../core/hex.ts";

/** The part of a message that a term tests. A word without a field tests `text`, the whole body. */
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

/**
 * How a term compares: `:` matches a pattern with `*` wildcards, `=` tests equality, and `~` finds
 * a substring in any letter case. The other operators compare numbers.
 */
export type FilterOperator = ":" | "=" | "~" | ">" | ">=" | "<" | "<=";

/** One condition of a filter, such as `data.shop:7`. */
export interface FilterTerm {
  /** True if the term selects the messages that do not match, as in `-reason:poison`. */
  readonly negated: boolean;
  /** The part of the message to test. */
  readonly field: FilterField;
  /** The path of a nested field in `data` or `meta`, or the name of a header. */
  readonly path: readonly string[];
  /** How the field is compared with the values. */
  readonly operator: FilterOperator;
  /** The values, without their quotes. At least one must match. */
  readonly values: readonly string[];
}

/** A parsed filter. A message matches when all terms do. */
export interface Filter {
  /** The source text of the filter. */
  readonly text: string;
  /** The conditions; without any, every message matches. */
  readonly terms: readonly FilterTerm[];
}

/** A filter, as text or parsed. */
export type Where = string | Filter;

/** The fields that a filter can name. `text` has no name: a word on its own searches the body. */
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

/** The names that fields have on the wire, which a filter also accepts. */
export const ALIASES: ReadonlyMap<string, FilterField> = new Map<string, FilterField>([
  ["job", "urn"],
  ["trace_id", "trace"],
  ["headers", "header"],
]);

/** A date, optionally with a time and a zone. Captures date, time, offset hours and minutes. */
const INSTANT_PATTERN =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(?:Z|UTC|([+-]\d\d)(?::?(\d\d))?))?$/;

/** Regex source for a time unit of a second or longer. The first letter identifies the unit. */
export const TIME_UNIT_PATTERN = "(?:(?:second|sec|minute|min|hour|day|week)s?|[smhdw])";

const UNIT_MS: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
  w: 604_800_000,
};

/**
 * Parses a duration in the syntax of a filter.
 *
 * @param text For instance `90s`, `1h30m` or `1 h 30 min`.
 * @returns Milliseconds; undefined if the text is not valid.
 * @internal Exported for the packages of this library.
 */
export function durationOf(text: string): number | undefined {
  // Matches one amount and its unit. A count of days may have a thousands separator: `1,200 d`.
  const partPattern = new RegExp(
    String.raw`(\d{1,15}(?:,\d{3}(?= d))?(?:\.\d{1,15})?) ?(ms|${TIME_UNIT_PATTERN})(?: +(?=\d))?`,
    "y",
  );
  let totalMs = 0;
  do {
    const match = partPattern.exec(text);
    if (match === null) return undefined;
    totalMs += Number(match[1]!.replace(",", "")) * (UNIT_MS[match[2]!] ?? UNIT_MS[match[2]![0]!]!);
  } while (partPattern.lastIndex < text.length);
  return totalMs;
}

/**
 * Parses an absolute time in the syntax of a filter. A time of day must have a zone, because the
 * operator's zone often differs from the server's.
 *
 * @param text For instance `2030-01-31T09:00+01:00`, `2030-01-31 09:00:00 UTC`, a timestamp as psql
 *   prints it, or `2030-01-31` for the start of that day in UTC.
 * @returns Unix milliseconds; undefined if the text is not valid.
 */
function instantOf(text: string): number | undefined {
  const [, date, time = "00:00", offsetHours = "+00", offsetMinutes = "00"] =
    INSTANT_PATTERN.exec(text) ?? [];
  // `Date` rolls 31 February over into March, so check that the date survives a round trip.
  if (date === undefined || !new Date(date).toJSON()?.startsWith(date)) return undefined;
  const atMs = Date.parse(`${date}T${time}${offsetHours}:${offsetMinutes}`);
  return Number.isNaN(atMs) ? undefined : atMs;
}

/**
 * Parses any absolute or relative time that the CLI or the inspector prints.
 *
 * @param text An absolute time as in a filter, or `in 3h`, `5 min ago` or `just now`.
 * @param nowMs The current time, in Unix milliseconds.
 * @returns Unix milliseconds; undefined if the text is not valid.
 * @internal Exported for the packages of this library.
 */
export function momentOf(text: string, nowMs: number): number | undefined {
  if (text === "just now") return nowMs;
  const [, futureDuration, pastDuration] = /^(?:in (.+)|(.+) ago)$/.exec(text) ?? [];
  const offsetMs = durationOf(futureDuration ?? pastDuration ?? "");
  // The CLI prints an age after a timestamp, as in `… (3h ago)`. Only the timestamp is parsed.
  if (offsetMs === undefined) return instantOf(text.replace(/ \(\w+ ago\)$/, ""));
  return futureDuration ? nowMs + offsetMs : nowMs - offsetMs;
}

/** Parses a JSON number, or returns undefined. An integer beyond the safe range is a `bigint`. */
export function parseJsonNumber(text: string): number | bigint | undefined {
  if (text.length > 400 || !/^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(text)) return undefined;
  const number = Number(text);
  return !Number.isSafeInteger(number) && /^-?\d+$/.test(text) ? BigInt(text) : number;
}

/** Quotes a value if needed, so that it parses back and a terminal shows every character. */
export function quoteIfNeeded(value: string): string {
  if (/^[\w.:/@-]+$/.test(value)) return value;
  // Escape invisible characters, and `'` because users paste filters into a shell's single quotes.
  const unsafeCharacters = /['\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu;
  const escapedValue = value.replace(/["\\]/g, "\\$&");
  return `"${
    escapedValue.replace(unsafeCharacters, (char) => char.split("").map(unicodeEscape).join(""))
  }"`;
}
