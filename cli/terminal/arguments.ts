/**
 * Reads the values of options, and adds examples to a command's help.
 *
 * @module
 */

import { durationOf, momentOf } from "@bq/core/operations";
import { InvalidArgumentError } from "@commander-js/extra-typings";
import { isWindows } from "../text/shell.ts";

/** A whole number of 1 or more. */
export function count(text: string): number {
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text);
  throw new InvalidArgumentError("It must be a whole number of 1 or more, such as 100.");
}

/** A number above 0. */
export function positive(text: string): number {
  if (/^\d{1,6}(\.\d+)?$/.test(text) && Number(text) > 0) return Number(text);
  throw new InvalidArgumentError("It must be a number above 0 and below a million, such as 2.5.");
}

/** A duration above 0, in milliseconds. A bare number counts seconds. */
export function durationMs(text: string): number {
  const ms = durationOf(text) ?? (/^[\d.]+$/.test(text) && positive(text) * 1_000);
  if (ms) return Math.ceil(ms);
  throw new InvalidArgumentError("It must be a duration above 0, such as 90s, 5m, 1h30m or 2d.");
}

/** A time with its zone. */
export function instant(text: string): Date {
  const atMs = momentOf(text.trim(), Date.now());
  if (atMs !== undefined) return new Date(atMs);
  throw new InvalidArgumentError(
    "It must be a time with its zone, such as 2030-01-31T09:00Z or 2030-01-31T09:00+01:00.",
  );
}

/** Gathers an option that may be repeated. */
export function repeated(text: string, earlier: readonly string[] | undefined): string[] {
  return [...earlier ?? [], text];
}

/** The text for `addHelpText("after", …)`. */
export function examples(...lines: readonly string[]): string {
  const quoted = isWindows() ? lines.map((line) => line.replace(/'([^'"]*)'/g, '"$1"')) : lines;
  return `\nExamples:\n${quoted.map((line) => `  ${line}`).join("\n")}`;
}
