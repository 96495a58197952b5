/**
 * A file that gets the lines of an export.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { type FileHandle, open } from "node:fs/promises";
import { dirname, resolve } from "node:path";
import { UsageError } from "../terminal/exit.ts";
import { reasonOf } from "./files.ts";
import type { Io } from "../terminal/io.ts";
import { printable } from "../text/printable.ts";

/** Messages hold personal data, so only its owner may read a new file. */
const MODE = 0o600;
const NEWLINE = 0x0a;
const CHUNK_BYTES = 65_536;

/** The start of every line of an export. */
export const LINE_START = '{"queue":"';

/** An export on disk. It never overwrites: an earlier one may be the only copy of its messages. */
export class ExportFile {
  /** The name as it was typed. */
  readonly name: string;
  readonly #path: string;
  #file: FileHandle | undefined;
  #added = 0;

  constructor(io: Io, name: string) {
    if (name === "-") throw new UsageError("Cannot write to '-': name a file");
    this.name = name;
    this.#path = resolve(io.cwd, name);
  }

  /** The number of lines that this run has added, or is adding. */
  get added(): number {
    return this.#added;
  }

  /** Opens a new file, or one that may exist. */
  open(how: "new" | "append"): Promise<void> {
    return this.#writing(async () => {
      const file = this.#file = await open(this.#path, how === "new" ? "wx+" : "a+", MODE);
      const { size } = await file.stat();
      if (size === 0) return await syncFolder(this.#path);
      const rest = await this.#lastLine(size);
      if (rest.length === 0) return;
      // A run that was killed may have left half a line. It has not removed that message.
      if (isCut(rest.toString())) await this.#truncate(size - rest.length);
      else await file.appendFile("\n");
    });
  }

  /** Adds lines, and resolves when they are on the disk. When it rejects, it has taken them back. */
  async add(lines: readonly string[]): Promise<void> {
    this.#added += lines.length;
    await this.#writing(async () => {
      const file = this.#file!;
      const bytes = Buffer.from(lines.map((line) => `${printable(line)}\n`).join(""));
      const { size } = await file.stat();
      try {
        // One write, where the system takes it, keeps the lines of two runs apart.
        for (let at = 0; at < bytes.length;) {
          at += (await file.write(bytes, at, bytes.length - at, null)).bytesWritten;
        }
        await file.datasync();
      } catch (error) {
        // If this fails too, the next run or the import passes over the half line.
        await this.#takeBack(size, bytes).catch(() => {});
        this.#added -= lines.length;
        throw error;
      }
    });
  }

  /** Closes it, if it was opened. */
  async close(): Promise<void> {
    await this.#file?.close();
  }

  /** Cuts the file at `start`, unless another run has written behind it. */
  async #takeBack(start: number, bytes: Buffer): Promise<void> {
    const length = (await this.#file!.stat()).size - start;
    if (length <= 0 || length > bytes.length) return;
    const written = await this.#read(start, length);
    if (written.equals(bytes.subarray(0, length))) await this.#truncate(start);
  }

  /** Shortens the file through a second handle, because Windows refuses that on one that appends. */
  async #truncate(size: number): Promise<void> {
    const second = await open(this.#path, "r+");
    try {
      const isSameFile = (await second.stat()).ino === (await this.#file!.stat()).ino;
      if (!isSameFile) throw new Error("another file has taken its name");
      await second.truncate(size);
    } finally {
      await second.close();
    }
  }

  /** The bytes behind the last line break. */
  async #lastLine(size: number): Promise<Buffer> {
    const pieces: Buffer[] = [];
    for (let end = size; end > 0; end -= CHUNK_BYTES) {
      const chunk = await this.#read(Math.max(0, end - CHUNK_BYTES), Math.min(end, CHUNK_BYTES));
      const start = chunk.lastIndexOf(NEWLINE) + 1;
      pieces.unshift(chunk.subarray(start));
      if (start > 0) break;
    }
    return Buffer.concat(pieces);
  }

  async #read(start: number, length: number): Promise<Buffer> {
    const { buffer, bytesRead } = await this.#file!.read(Buffer.alloc(length), 0, length, start);
    return buffer.subarray(0, bytesRead);
  }

  async #writing(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (cause) {
      throw new Error(`Cannot write '${this.name}': ${reasonOf(cause)}`, { cause });
    }
  }
}

function isCut(line: string): boolean {
  if (!line.startsWith(LINE_START)) return LINE_START.startsWith(line);
  try {
    JSON.parse(line);
    return false;
  } catch {
    return true;
  }
}

/** Makes the name of a new file outlast a power cut. Not every system can open a folder for that. */
async function syncFolder(path: string): Promise<void> {
  const folder = await open(dirname(path)).catch(() => undefined);
  await folder?.sync().catch(() => {});
  await folder?.close();
}
