/**
 * Parsers for the values of command-line options, and a formatter for the examples in help text.
 *
 * @module
 */

import { durationOf, momentOf } from "@bq/core/operations";
import { InvalidArgumentError } from "@commander-js/extra-typings";
import { isWindows } from "../text/shell.ts";

/** Parses a whole number of 1 or more. At most 15 digits are allowed, so it is a safe integer. */
export function count(text: string): number {
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text);
  throw new InvalidArgumentError("It must be a whole number of 1 or more, such as 100.");
}

/** Parses a number above 0 and below a million. */
export function positive(text: string): number {
  if (/^\d{1,6}(\.\d+)?$/.test(text) && Number(text) > 0) return Number(text);
  throw new InvalidArgumentError("It must be a number above 0 and below a million, such as 2.5.");
}

/** Parses a positive duration, such as `5m`, into milliseconds. A bare number means seconds. */
export function durationMs(text: string): number {
  const ms = durationOf(text) ?? (/^[\d.]+$/.test(text) && positive(text) * 1_000);
  if (ms) return Math.ceil(ms);
  throw new InvalidArgumentError("It must be a duration above 0, such as 90s, 5m, 1h30m or 2d.");
}

/** Parses a time with its zone, or a relative time such as `in 3h`. */
export function instant(text: string): Date {
  const atMs = momentOf(text.trim(), Date.now());
  if (atMs !== undefined) return new Date(atMs);
  throw new InvalidArgumentError(
    "It must be a time that includes a time zone, such as 2030-01-31T09:00Z or " +
      "2030-01-31T09:00+01:00.",
  );
}

/** Collects the values of a repeatable option into an array. */
export function repeated(text: string, previousValues: readonly string[] | undefined): string[] {
  return [...previousValues ?? [], text];
}

/** Formats examples for help text. Windows gets double quotes, as cmd.exe keeps single ones. */
export function examples(...lines: readonly string[]): string {
  const quoted = isWindows() ? lines.map((line) => line.replace(/'([^'"]*)'/g, '"$1"')) : lines;
  return `\nExamples:\n${quoted.map((line) => `  ${line}`).join("\n")}`;
}
