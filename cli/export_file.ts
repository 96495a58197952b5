/**
 * A file that gets the lines of an export.
 *
 * @module
 */

import { type FileHandle, open } from "node:fs/promises";
import { resolve } from "node:path";
import { UsageError } from "./exit.ts";
import { reasonOf } from "./files.ts";
import type { Io } from "./io.ts";
import { printable } from "./printable.ts";

/** Messages hold personal data, so only its owner may read a new file. */
const MODE = 0o600;

/** An export on disk. It never overwrites: an earlier one may be the only copy of its messages. */
export class ExportFile {
  readonly #name: string;
  readonly #path: string;
  #file: FileHandle | undefined;

  constructor(io: Io, name: string) {
    if (name === "-") throw new UsageError("Cannot write to '-': name a file");
    this.#name = name;
    this.#path = resolve(io.cwd, name);
  }

  /** Opens a new file, or one that may exist. */
  open(how: "new" | "append"): Promise<void> {
    return this.#writing(async () => {
      const file = this.#file = await open(this.#path, how === "new" ? "wx" : "a+", MODE);
      const { size } = await file.stat();
      if (size === 0) return;
      // A run that was killed may have left half a line.
      const { buffer } = await file.read(new Uint8Array(1), 0, 1, size - 1);
      if (buffer[0] !== 0x0a) await file.appendFile("\n");
    });
  }

  /** Adds lines, and resolves when they are on the disk. */
  add(lines: readonly string[]): Promise<void> {
    return this.#writing(async () => {
      await this.#file!.appendFile(lines.map((line) => `${printable(line)}\n`).join(""));
      await this.#file!.datasync();
    });
  }

  /** Closes it, if it was opened. */
  async close(): Promise<void> {
    await this.#file?.close();
  }

  async #writing(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (cause) {
      throw new Error(`Cannot write '${this.#name}': ${reasonOf(cause)}`, { cause });
    }
  }
}
