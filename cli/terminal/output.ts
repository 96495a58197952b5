/**
 * Prints lines, tables and errors for `bq`. It escapes the control characters in everything that it
 * prints, so that a message's content cannot manipulate the terminal.
 *
 * @module
 */

import { styleText } from "node:util";
import type { Io, OutputStream } from "./io.ts";
import { cut, jsonText, printable, widthOf } from "../text/printable.ts";
import { redact } from "../text/secrets.ts";
import { redactErrorMembers } from "../text/stored_errors.ts";

/** A text colour or font weight. */
export type Style = "bold" | "dim" | "red" | "green" | "yellow" | "cyan" | "blue";

/** A piece of a line, either plain or styled. */
export type Part = string | { readonly text: string; readonly style: Style };

export interface Column<Row> {
  readonly title: string;
  cell(row: Row): Part;
  /** Aligns the column to the right, as for numbers. */
  readonly right?: boolean;
  /** Truncates the column only as a last resort, because users copy it into other commands. */
  readonly whole?: boolean;
  /** Removes secrets from the cells. Set it for error texts, which may quote a password. */
  readonly redacted?: boolean;
}

const GAP = "  ";
const MIN_COLUMN_WIDTH = 6;
/** On a terminal, a cell is cut to this many characters before it is escaped and measured. */
const MAX_CELL_LENGTH = 1_000;

/** Writes results to standard output, and notes, questions and errors to standard error. */
export class Output {
  /** True if `--json` was passed, so results must be printed as JSON. */
  json = false;
  /** True if `--reveal` was passed, so stored errors are printed with their secrets. */
  reveals = false;
  /** Known secrets, such as a URL's password, which `redact` and `problem` mask. */
  readonly secrets: Set<string> = new Set();
  readonly #io: Io;
  /** The first error on standard output. Once it is set, results are discarded. */
  #stdoutError: (Error & { code?: string }) | undefined;
  /** Resolves when the latest write to standard output has finished or failed. */
  #lastWrite: Promise<void> = Promise.resolve();
  /** True if `ready` must wait for `#lastWrite`, because of backpressure or a `flush`. */
  #needsDrain = false;

  constructor(io: Io) {
    this.#io = io;
    io.stdout.on("error", (error) => this.#stdoutError ??= error);
    io.stderr.on("error", () => {});
  }

  /** Prints one line of the result. */
  line(...parts: readonly Part[]): void {
    this.#writeStdout(`${this.#render(parts, this.#io.stdout)}\n`);
  }

  /** Prints multi-line text, such as a document, keeping its line breaks. */
  text(text: string): void {
    this.#writeStdout(`${text.split("\n").map(printable).join("\n")}\n`);
  }

  /** Prints a value as one line of JSON, with its errors redacted. */
  jsonLine(value: unknown): void {
    this.line(jsonText(redactErrorMembers(value, (text) => this.redactStored(text))));
  }

  /** Prints a table that fits the terminal, or with `--json`, one line of JSON per row. */
  table<Row>(columns: readonly Column<Row>[], rows: readonly Row[], showTitles = true): void {
    if (this.json) return rows.forEach((row) => this.jsonLine(row));
    if (rows.length === 0) return;
    const { isTTY, columns: terminalWidth } = this.#io.stdout;
    const styledRows = [
      columns.map(({ title }): Part => ({ text: title, style: "bold" })),
      ...rows.map((row) =>
        columns.map(({ cell, redacted }) =>
          redacted ? this.redactStored(textOf(cell(row))) : cell(row)
        )
      ),
    ];
    const escapedRows = styledRows.map((row) =>
      row.map((part) => printable(isTTY ? textOf(part).slice(0, MAX_CELL_LENGTH) : textOf(part)))
    );
    const widths = columns.map((_, col) =>
      escapedRows.reduce((widest, row) => Math.max(widest, widthOf(row[col]!)), 0)
    );
    // Some terminals report no width, so assume 80.
    if (isTTY) shrink(widths, columns, terminalWidth || 80);
    escapedRows.forEach((row, rowIndex) => {
      if (rowIndex === 0 && !showTitles) return;
      const parts = row.flatMap((fullText, col): Part[] => {
        const [part, text] = [styledRows[rowIndex]![col]!, cut(fullText, widths[col]!)];
        const styled = typeof part === "string" ? text : { ...part, text };
        const isLast = col === row.length - 1;
        const pad = isLast && !columns[col]!.right ? "" : " ".repeat(widths[col]! - widthOf(text));
        return [col === 0 ? "" : GAP, ...(columns[col]!.right ? [pad, styled] : [styled, pad])];
      });
      this.line(...parts);
    });
  }

  /** Prints one line for the user on standard error. */
  note(...parts: readonly Part[]): void {
    this.prompt(...parts);
    this.#writeStderr("\n");
  }

  /** Like `note`, but without the line break, as for a prompt. */
  prompt(...parts: readonly Part[]): void {
    this.#writeStderr(this.#render(parts, this.#io.stderr));
  }

  /** Prints an error or a warning on standard error, without secrets. */
  problem(level: "error" | "warning", message: string): void {
    const label: Part = { text: `${level}: `, style: level === "error" ? "red" : "yellow" };
    this.note(label, this.redact(message));
  }

  /** Returns the text with credentials and known secrets masked. */
  redact(text: string): string {
    return redact(text, this.secrets);
  }

  /** Like `redact`, for a stored error, which `--reveal` shows unchanged. */
  redactStored(text: string): string {
    return this.reveals ? text : this.redact(text);
  }

  /**
   * Waits while standard output has backpressure. A loop that prints calls this after each item.
   *
   * @returns False if the reader has closed the pipe, as `head` does.
   * @throws {Error} if standard output fails for another reason, such as a full disk.
   */
  async ready(): Promise<boolean> {
    if (this.#needsDrain) await this.#lastWrite;
    this.#needsDrain = false;
    if (this.#stdoutError === undefined) return true;
    if (this.#stdoutError.code === "EPIPE") return false;
    throw new Error(`Cannot write the output: ${this.#stdoutError.message}`);
  }

  /** Like `ready`, but always waits until everything has been written. */
  flush(): Promise<boolean> {
    this.#needsDrain = true;
    return this.ready();
  }

  #render(parts: readonly Part[], stream: OutputStream): string {
    const { NO_COLOR, TERM } = this.#io.env;
    const usesColour = stream.isTTY && !NO_COLOR && TERM !== "dumb";
    return parts.map((part) => {
      const text = printable(textOf(part));
      if (!usesColour || typeof part === "string") return text;
      return styleText(part.style, text, { validateStream: false });
    }).join("");
  }

  #writeStdout(text: string): void {
    if (this.#stdoutError !== undefined) return;
    this.#lastWrite = new Promise((resolve) => {
      const done = (error?: unknown): void => {
        if (error) this.#stdoutError ??= error as Error;
        resolve();
      };
      try {
        if (!this.#io.stdout.write(text, done)) this.#needsDrain = true;
      } catch (error) {
        done(error);
      }
    });
  }

  #writeStderr(text: string): void {
    try {
      this.#io.stderr.write(text);
    } catch {
      // Standard error itself has failed, so there is nowhere to report this.
    }
  }
}

function textOf(part: Part): string {
  return typeof part === "string" ? part : part.text;
}

/** Reduces `widths` in place, always taking from the widest column, until the table fits. */
function shrink<Row>(widths: number[], columns: readonly Column<Row>[], maxWidth: number): void {
  let excess = widths.reduce((sum, width) => sum + width + GAP.length, -GAP.length) - maxWidth;
  // Each pass runs only if the table is still too wide. The first spares the `whole` columns, which
  // users copy from. The second shrinks those too, and the third goes below the minimum width.
  const passes = [[false, MIN_COLUMN_WIDTH], [true, MIN_COLUMN_WIDTH], [true, 1]] as const;
  for (const [shrinksAllColumns, minWidth] of passes) {
    for (; excess > 0; excess--) {
      const shrinkableWidths = widths.map((width, index) =>
        shrinksAllColumns || !columns[index]!.whole ? width : 0
      );
      const widest = Math.max(...shrinkableWidths);
      if (widest <= minWidth) break;
      widths[shrinkableWidths.indexOf(widest)]!--;
    }
  }
}
