/**
 * Everything that `bq` prints passes through here, so no control character reaches the terminal.
 *
 * @module
 */

import { styleText } from "node:util";
import type { Io, OutputStream } from "./io.ts";
import { cut, jsonText, printable, widthOf } from "../text/printable.ts";
import { redact } from "../text/secrets.ts";

/** A colour or a weight. */
export type Style = "bold" | "dim" | "red" | "green" | "yellow" | "cyan" | "blue";

/** A piece of a line. */
export type Part = string | { readonly text: string; readonly style: Style };

/** A column of a table. */
export interface Column<Row> {
  readonly title: string;
  cell(row: Row): Part;
  /** True for numbers. */
  readonly right?: boolean;
  /** True for what is copied into the next command: it is cut only when nothing else helps. */
  readonly whole?: boolean;
  /** True for errors, which may quote a password. */
  readonly redacted?: boolean;
}

const GAP = "  ";
const MIN_COLUMN = 6;
const MAX_CELL = 1_000;

/** Results go to standard output; notes, questions and errors to standard error. */
export class Output {
  /** True with `--json`. */
  json = false;
  /** Texts that no note and no error may contain. */
  readonly secrets: Set<string> = new Set();
  readonly #io: Io;
  #failure: (Error & { code?: string }) | undefined;
  #written: Promise<void> = Promise.resolve();
  #full = false;

  constructor(io: Io) {
    this.#io = io;
    io.stdout.on("error", (error) => this.#failure ??= error);
    io.stderr.on("error", () => {});
  }

  /** Prints one line of the result. */
  line(...parts: readonly Part[]): void {
    this.#write(`${this.#render(parts, this.#io.stdout)}\n`);
  }

  /** Prints a text of several lines, such as a document. */
  text(text: string): void {
    this.#write(`${text.split("\n").map(printable).join("\n")}\n`);
  }

  /** Prints a value as one line of JSON. */
  value(value: unknown): void {
    this.line(jsonText(value));
  }

  /** Prints a table that fits the terminal; with `--json`, each row as a line of JSON. */
  table<Row>(columns: readonly Column<Row>[], rows: readonly Row[], titles = true): void {
    if (this.json) return rows.forEach((row) => this.value(row));
    if (rows.length === 0) return;
    const { isTTY, columns: room } = this.#io.stdout;
    const cells = [
      columns.map(({ title }): Part => ({ text: title, style: "bold" })),
      ...rows.map((row) =>
        columns.map(({ cell, redacted }) => redacted ? this.redact(textOf(cell(row))) : cell(row))
      ),
    ];
    const texts = cells.map((row) =>
      row.map((part) => printable(isTTY ? textOf(part).slice(0, MAX_CELL) : textOf(part)))
    );
    const widths = columns.map((_, at) =>
      texts.reduce((most, row) => Math.max(most, widthOf(row[at]!)), 0)
    );
    if (isTTY) narrow(widths, columns, room || 80);
    texts.forEach((row, line) => {
      if (line === 0 && !titles) return;
      const parts = row.flatMap((whole, at): Part[] => {
        const [part, text] = [cells[line]![at]!, cut(whole, widths[at]!)];
        const styled = typeof part === "string" ? text : { ...part, text };
        const last = at === row.length - 1;
        const pad = last && !columns[at]!.right ? "" : " ".repeat(widths[at]! - widthOf(text));
        return [at === 0 ? "" : GAP, ...(columns[at]!.right ? [pad, styled] : [styled, pad])];
      });
      this.line(...parts);
    });
  }

  /** Prints one line for the person, on standard error. */
  note(...parts: readonly Part[]): void {
    this.ask(...parts);
    this.#writeError("\n");
  }

  /** As `note`, without the line break. */
  ask(...parts: readonly Part[]): void {
    this.#writeError(this.#render(parts, this.#io.stderr));
  }

  /** Prints an error or a warning on standard error, without secrets. */
  problem(level: "error" | "warning", message: string): void {
    const label: Part = { text: `${level}: `, style: level === "error" ? "red" : "yellow" };
    this.note(label, this.redact(message));
  }

  /** The text without secrets. */
  redact(text: string): string {
    return redact(text, this.secrets);
  }

  /**
   * Waits while the reader is behind. A loop that prints calls it after each item.
   *
   * @returns False when the reader has gone, as `head` does.
   * @throws {Error} when standard output fails otherwise, as on a full disk.
   */
  async ready(): Promise<boolean> {
    if (this.#full) await this.#written;
    this.#full = false;
    if (this.#failure === undefined) return true;
    if (this.#failure.code === "EPIPE") return false;
    throw new Error(`Cannot write the output: ${this.#failure.message}`);
  }

  /** As `ready`, after everything is written. */
  flush(): Promise<boolean> {
    this.#full = true;
    return this.ready();
  }

  #render(parts: readonly Part[], stream: OutputStream): string {
    const { NO_COLOR, TERM } = this.#io.env;
    const colour = stream.isTTY && !NO_COLOR && TERM !== "dumb";
    return parts.map((part) => {
      const text = printable(textOf(part));
      if (!colour || typeof part === "string") return text;
      return styleText(part.style, text, { validateStream: false });
    }).join("");
  }

  #write(text: string): void {
    if (this.#failure !== undefined) return;
    this.#written = new Promise((resolve) => {
      const done = (error?: unknown): void => {
        if (error) this.#failure ??= error as Error;
        resolve();
      };
      try {
        if (!this.#io.stdout.write(text, done)) this.#full = true;
      } catch (error) {
        done(error);
      }
    });
  }

  #writeError(text: string): void {
    try {
      this.#io.stderr.write(text);
    } catch {
      // There is no third stream to report it on.
    }
  }
}

function textOf(part: Part): string {
  return typeof part === "string" ? part : part.text;
}

/** Takes from the widest column until the table fits. */
function narrow<Row>(widths: number[], columns: readonly Column<Row>[], room: number): void {
  let excess = widths.reduce((sum, width) => sum + width + GAP.length, -GAP.length) - room;
  const steps = [[false, MIN_COLUMN], [true, MIN_COLUMN], [true, 1]] as const;
  for (const [all, least] of steps) {
    for (; excess > 0; excess--) {
      const open = widths.map((width, at) => all || !columns[at]!.whole ? width : 0);
      const widest = Math.max(...open);
      if (widest <= least) break;
      widths[open.indexOf(widest)]!--;
    }
  }
}
