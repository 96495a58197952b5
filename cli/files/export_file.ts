/**
 * Writes messages durably to a file, one JSON line each, for `bq export --out` and for `--keep`,
 * which saves messages before they are dropped. Several runs may append to the same file.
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

/** Messages contain personal data, so a new file is accessible only to its owner. */
const FILE_MODE = 0o600;
const NEWLINE = 0x0a;
const CHUNK_BYTES = 65_536;

/** Every line of an export starts with this text, because `queue` is its first JSON key. */
export const LINE_START = '{"queue":"';

/** An export on disk. It is never overwritten, because it may be the only copy of its messages. */
export class ExportFile {
  /** The file's name as the user typed it. */
  readonly name: string;
  readonly #path: string;
  #file: FileHandle | undefined;
  #addedLines = 0;

  constructor(io: Io, name: string) {
    if (name === "-") throw new UsageError("Cannot write to '-': pass a file name");
    this.name = name;
    this.#path = resolve(io.cwd, name);
  }

  /** The number of lines that this run has added, or is adding. */
  get added(): number {
    return this.#addedLines;
  }

  /**
   * Opens the file. `"new"` fails if the file exists. `"append"` creates the file if necessary, and
   * repairs a last line that has no line break.
   */
  open(mode: "new" | "append"): Promise<void> {
    return this.#wrapWriteErrors(async () => {
      const file = await open(this.#path, mode === "new" ? "wx+" : "a+", FILE_MODE);
      this.#file = file;
      const { size } = await file.stat();
      if (size === 0) return await syncParentFolder(this.#path);
      const tail = await this.#readUnterminatedLine(size);
      if (tail.length === 0) return;
      // A run that was killed may have left half a line. That is safe to discard, because a message
      // is removed from its queue only after its line has been written.
      if (isTruncatedExportLine(tail.toString())) await this.#truncate(size - tail.length);
      else await file.appendFile("\n");
    });
  }

  /** Appends lines, and resolves once they are on disk. A failed write is rolled back. */
  async add(lines: readonly string[]): Promise<void> {
    this.#addedLines += lines.length;
    await this.#wrapWriteErrors(async () => {
      const file = this.#file!;
      const bytes = Buffer.from(lines.map((line) => `${printable(line)}\n`).join(""));
      const { size } = await file.stat();
      try {
        // Write the batch in one call if the system allows, so that two runs do not interleave.
        for (let offset = 0; offset < bytes.length;) {
          offset += (await file.write(bytes, offset, bytes.length - offset, null)).bytesWritten;
        }
        await file.datasync();
      } catch (error) {
        // If the rollback fails too, the next run or the import skips the partial line.
        await this.#rollBack(size, bytes).catch(() => {});
        this.#addedLines -= lines.length;
        throw error;
      }
    });
  }

  async close(): Promise<void> {
    await this.#file?.close();
  }

  /** Undoes a failed write of `bytes` at `start`, unless another run has also appended since. */
  async #rollBack(start: number, bytes: Buffer): Promise<void> {
    const length = (await this.#file!.stat()).size - start;
    if (length <= 0 || length > bytes.length) return;
    const written = await this.#read(start, length);
    if (written.equals(bytes.subarray(0, length))) await this.#truncate(start);
  }

  /** Uses a second handle, because Windows cannot truncate through a handle in append mode. */
  async #truncate(size: number): Promise<void> {
    const handle = await open(this.#path, "r+");
    try {
      const isSameFile = (await handle.stat()).ino === (await this.#file!.stat()).ino;
      if (!isSameFile) throw new Error("the file was replaced by another file with the same name");
      await handle.truncate(size);
    } finally {
      await handle.close();
    }
  }

  /** Returns the bytes after the last line break, by reading backwards from the end. */
  async #readUnterminatedLine(size: number): Promise<Buffer> {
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

  async #wrapWriteErrors(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (cause) {
      throw new Error(`Cannot write '${this.name}': ${reasonOf(cause)}`, { cause });
    }
  }
}

/** Returns true if the text is the beginning of an export line, but not a complete one. */
function isTruncatedExportLine(line: string): boolean {
  if (!line.startsWith(LINE_START)) return LINE_START.startsWith(line);
  try {
    JSON.parse(line);
    return false;
  } catch {
    return true;
  }
}

/** Syncs a new file's folder, so that the file survives a power cut. Not every system can do so. */
async function syncParentFolder(path: string): Promise<void> {
  const folder = await open(dirname(path)).catch(() => undefined);
  await folder?.sync().catch(() => {});
  await folder?.close();
}
