/**
 * Defines and validates the options and arguments with which commands select messages.
 *
 * @module
 */

import { FilterError, parseFilter } from "@bq/core/operations";
import { Argument, Option } from "@commander-js/extra-typings";
import { count } from "./arguments.ts";
import { UsageError } from "./exit.ts";
import { printable, widthOf } from "../text/printable.ts";
import { isWindows, shellWord } from "../text/shell.ts";

/** The error text for a value that still has its single quotes, which cmd.exe does not strip. */
export const SINGLE_QUOTES =
  "the shell left single quotes around the value; on Windows, use double quotes";

/**
 * Creates the `--where` option. If it is repeated, all filters must match, because keeping only the
 * last would make a command change more messages than intended.
 */
export function whereOption(
  help: string = `a filter, such as ${shellWord("urn:orders:* data.shop:7 error~timeout age>1h")}`,
): Option<"-w, --where <filter>", undefined, undefined, string> {
  const option = new Option("-w, --where <filter>", help);
  return option.argParser((text, previousFilter: string | undefined) => {
    checkFilter(text);
    return previousFilter === undefined ? text : `${previousFilter} ${text}`;
  });
}

export function maxOption(help: string): Option<"-n, --max <count>", undefined, undefined, number> {
  return new Option("-n, --max <count>", help).argParser(count);
}

/** Creates the `--receive` option, which consents in advance to the side effects of browsing. */
export function receiveOption(): Option<"--receive"> {
  return new Option(
    "--receive",
    "browse without asking, even on a broker where browsing receives and requeues messages; " +
      "that can reorder them or count as a delivery",
  );
}

export function revealOption(): Option<"--reveal"> {
  return new Option(
    "--reveal",
    "decrypt fields with the config's cipher, and show passwords in errors",
  );
}

export function idArgument(): Argument<"[id]"> {
  return new Argument("[id]", "the id of one message, as 'bq dlq ls' shows it");
}

export class FilterUsageError extends UsageError {
  /** Two lines to print: the filter, and carets under the invalid part. */
  readonly lines: readonly string[];

  constructor({ message, text, position, length }: FilterError) {
    super(message.split("\n")[0]);
    const widthUpTo = (end: number): number => widthOf(printable(text.slice(0, end)));
    const carets = "^".repeat(Math.max(1, widthUpTo(position + length) - widthUpTo(position)));
    this.lines = [text, " ".repeat(widthUpTo(position)) + carets];
  }
}

function checkFilter(text: string): void {
  // An empty filter matches everything, and may come from an unset variable in a script.
  if (text.trim() === "") throw new UsageError("Cannot use --where: it is empty");
  if (isWindows() && hasLeftoverQuotes(text)) {
    throw new UsageError(`Cannot use --where: ${SINGLE_QUOTES}`);
  }
  try {
    parseFilter(text);
  } catch (error) {
    throw error instanceof FilterError ? new FilterUsageError(error) : error;
  }
}

/**
 * Returns true if a filter on a field is still in single quotes, such as `'urn:a'`. The closing
 * quote is optional, because cmd.exe may have split the filter at a space.
 */
function hasLeftoverQuotes(text: string): boolean {
  const firstWord = /^'([^'\s]+)(?:\s[^']*)?'?$/.exec(text)?.[1] ?? "";
  try {
    return parseFilter(firstWord).terms.some(({ field }) => field !== "text");
  } catch {
    // A quoted phrase such as 'error: gone' is a text search, and its first word does not parse.
    return false;
  }
}

/** Converts `--where`, `--max` and the id argument into an operation's `where` and `max`. */
export function selectionOf(
  { where = "", max }: { readonly where?: string | undefined; readonly max?: number | undefined },
  id?: string,
): { readonly where: string; readonly max?: number } {
  if (id?.trim() === "") throw new UsageError("Cannot find a message: its id is empty");
  const idTerm = id === undefined ? "" : exactMatchTerm(id);
  return { where: `${where} ${idTerm}`.trim(), ...(max === undefined ? {} : { max }) };
}

/** Returns the filter term for an id or a `ref:<hash>`. With `=`, `*` and `,` match literally. */
function exactMatchTerm(id: string): string {
  const [field, value] = id.startsWith("ref:") ? ["ref", id.slice("ref:".length)] : ["id", id];
  return `${field}=${JSON.stringify(value)}`;
}
