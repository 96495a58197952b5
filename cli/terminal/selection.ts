/**
 * The options with which a command selects messages.
 *
 * @module
 */

import { FilterError, parseFilter } from "@bq/core/operations";
import { Argument, Option } from "@commander-js/extra-typings";
import { count } from "./arguments.ts";
import { UsageError } from "./exit.ts";
import { printable, widthOf } from "../text/printable.ts";
import { isWindows, shellWord } from "../text/shell.ts";

/** The fault of a value that cmd.exe has passed on with its quotes. */
export const SINGLE_QUOTES = "its value arrived in single quotes; on Windows, use double quotes";

/** `--where`. Given twice, both hold: taking only the last would widen what a writer touches. */
export function whereOption(): Option<"-w, --where <filter>", undefined, undefined, string> {
  return new Option(
    "-w, --where <filter>",
    `a filter, such as ${shellWord("urn:orders:* data.shop:7 error~timeout age>1h")}`,
  ).argParser((text, earlier: string | undefined) => {
    checkFilter(text);
    return earlier === undefined ? text : `${earlier} ${text}`;
  });
}

/** `--max`. */
export function maxOption(help: string): Option<"-n, --max <count>", undefined, undefined, number> {
  return new Option("-n, --max <count>", help).argParser(count);
}

/** `--receive`. */
export function receiveOption(): Option<"--receive"> {
  return new Option(
    "--receive",
    "browse without asking, even if that receives and requeues messages, which can reorder them or count as a delivery",
  );
}

/** `--reveal`. */
export function revealOption(): Option<"--reveal"> {
  return new Option("--reveal", "decrypt encrypted fields with the config's cipher");
}

/** The argument that names one message. */
export function idArgument(): Argument<"[id]"> {
  return new Argument("[id]", "the id of one message, as 'bq dlq ls' shows it");
}

/** A wrong filter, with the place of the fault. */
export class FilterUsageError extends UsageError {
  /** The filter, and a line that points at the fault. */
  readonly lines: readonly string[];

  constructor({ message, text, position, length }: FilterError) {
    super(message.split("\n")[0]);
    const columns = (end: number): number => widthOf(printable(text.slice(0, end)));
    const marks = "^".repeat(Math.max(1, columns(position + length) - columns(position)));
    this.lines = [text, " ".repeat(columns(position)) + marks];
  }
}

function checkFilter(text: string): void {
  // An unset variable of a script must not select everything.
  if (text.trim() === "") throw new UsageError("Cannot use --where: it is empty");
  if (isWindows() && isQuotedTerm(text)) {
    throw new UsageError(`Cannot use --where: ${SINGLE_QUOTES}`);
  }
  try {
    parseFilter(text);
  } catch (error) {
    throw error instanceof FilterError ? new FilterUsageError(error) : error;
  }
}

/** The closing quote is missing if cmd.exe has split the filter at a space. */
function isQuotedTerm(text: string): boolean {
  const first = /^'([^'\s]+)(?:\s[^']*)?'?$/.exec(text)?.[1] ?? "";
  try {
    return parseFilter(first).terms.some(({ field }) => field !== "text");
  } catch {
    // A phrase such as 'error: gone' is not a term.
    return false;
  }
}

/** The options `where` and `max` of an operation. */
export function selectionOf(
  { where = "", max }: { readonly where?: string | undefined; readonly max?: number | undefined },
  id?: string,
): { readonly where: string; readonly max?: number } {
  if (id?.trim() === "") throw new UsageError("Cannot find a message: its id is empty");
  const named = id === undefined ? "" : termOf(id);
  return { where: `${where} ${named}`.trim(), ...(max === undefined ? {} : { max }) };
}

/** The term for the name of one message. With `=`, a star or a comma in it selects no others. */
function termOf(id: string): string {
  const [field, value] = id.startsWith("ref:") ? ["ref", id.slice("ref:".length)] : ["id", id];
  return `${field}=${JSON.stringify(value)}`;
}
