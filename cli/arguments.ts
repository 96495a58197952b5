/**
 * Reads the values of options, and adds examples to a command's help.
 *
 * @module
 */

import { InvalidArgumentError } from "@commander-js/extra-typings";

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

/** Gathers an option that may be repeated. */
export function repeated(text: string, earlier: readonly string[] | undefined): string[] {
  return [...earlier ?? [], text];
}

/** The text for `addHelpText("after", …)`. */
export function examples(...lines: readonly string[]): string {
  return `\nExamples:\n${lines.map((line) => `  ${line}`).join("\n")}`;
}
