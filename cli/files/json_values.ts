/**
 * Finds the JSON values of a file of any size: one a line, indented over several, or in an array.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { LINE_START } from "./export_file.ts";
import { chunksOf, refusal } from "./files.ts";
import type { Io } from "../terminal/io.ts";

/** A shorter value is left to its reader, which knows whether the limits apply to it. */
const MAX_UNCHECKED = 2 ** 20;
const MAX_UNCHECKED_LINE = 2 ** 26;

/** The text of one value. It need not be valid: a broken line does not take its neighbours with it. */
export interface FileValue {
  /** The line on which it begins, from 1. */
  readonly line: number;
  readonly text: string;
}

/** The limits of a message. */
interface Limits {
  readonly maxValues: number;
  readonly maxBytes: number;
}

/** The values of a file in UTF-8 or UTF-16. `name` is the file's name in errors. */
export async function* valuesOf(
  io: Io,
  path: string,
  name: string = path,
  { maxValues, maxBytes }: Limits = { maxValues: Infinity, maxBytes: Infinity },
): AsyncGenerator<FileValue> {
  const refuse = refusal(name);
  const splitter = new Splitter();
  const decoder = new TextDecoder("utf-8", { fatal: true });
  let line = 0;
  for await (const bytes of linesOf(asUtf8(chunksOf(io, path), refuse))) {
    io.signal.throwIfAborted();
    line++;
    if (bytes.length > Math.max(maxBytes, MAX_UNCHECKED_LINE) && !mayExceedLimits(bytes)) {
      refuse(`line ${line} exceeds limits.maxBytes (${maxBytes})`);
    }
    let text: string;
    try {
      text = decoder.decode(bytes);
    } catch {
      text = cutText(bytes) ?? refuse(`line ${line} is not UTF-8; save the file as UTF-8`);
    }
    for (const value of splitter.read(text, line)) yield value;
    // The lines of one value are kept until it ends.
    const { openLine, openValues, openLength } = splitter;
    if (openLength > MAX_UNCHECKED && (openValues > maxValues || openLength > maxBytes)) {
      refuse(
        `the value that begins in line ${openLine} exceeds limits.maxValues (${maxValues}) or limits.maxBytes (${maxBytes})`,
      );
    }
  }
  yield* splitter.end();
  if (splitter.arrayLine > 0) {
    refuse(`the array that begins in line ${splitter.arrayLine} is not closed`);
  }
}

/** An array holds many messages, and an export may hold one that was too large for its worker. */
function mayExceedLimits(line: Uint8Array): boolean {
  const start = new TextDecoder().decode(line.subarray(0, 100)).trimStart();
  return start.startsWith("[") || start.startsWith(LINE_START);
}

/** The text of an export line that ends in the middle of a character. */
function cutText(bytes: Uint8Array): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: true });
    return text.startsWith(LINE_START) ? text : undefined;
  } catch {
    return undefined;
  }
}

/** Without a byte order mark, UTF-16 shows by the zero beside its first character. */
async function* asUtf8(
  chunks: AsyncIterable<Uint8Array>,
  refuse: (why: string) => never,
): AsyncGenerator<Uint8Array> {
  let head: Uint8Array | undefined = new Uint8Array();
  let utf16: TextDecoder | undefined;
  const transcoded = (chunk?: Uint8Array): Uint8Array => {
    try {
      return Buffer.from(utf16!.decode(chunk, { stream: chunk !== undefined }));
    } catch {
      return refuse("it is neither UTF-8 nor UTF-16; save it as UTF-8");
    }
  };
  for await (let chunk of chunks) {
    if (head !== undefined) {
      chunk = head = Buffer.concat([head, chunk]);
      if (chunk.length < 2) continue;
      head = undefined;
      const [first, second] = chunk;
      if ((first === 0xff && second === 0xfe) || second === 0) {
        utf16 = new TextDecoder("utf-16le", { fatal: true });
      } else if ((first === 0xfe && second === 0xff) || first === 0) {
        utf16 = new TextDecoder("utf-16be", { fatal: true });
      }
    }
    yield utf16 ? transcoded(chunk) : chunk;
  }
  if (head !== undefined) yield head;
  if (utf16) yield transcoded();
}

async function* linesOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let pieces: Uint8Array[] = [];
  for await (const chunk of chunks) {
    let start = 0;
    for (let end; (end = chunk.indexOf(0x0a, start)) >= 0; start = end + 1) {
      const last = chunk.subarray(start, end);
      yield pieces.length === 0 ? last : Buffer.concat([...pieces, last]);
      pieces = [];
    }
    pieces.push(chunk.subarray(start));
  }
  yield Buffer.concat(pieces);
}

/** Follows brackets and strings, and leaves the rest of the syntax to whoever parses a value. */
class Splitter {
  /** The line of the open array around the values; 0 without one. */
  arrayLine = 0;
  #depth = 0;
  /** The first line of the open value, and its commas and characters so far. */
  openLine = 0;
  #commas = 0;
  openLength = 0;
  #pieces: string[] = [];

  /** The open value holds at least so many. */
  get openValues(): number {
    return this.#commas + this.#depth;
  }

  *read(text: string, line: number): Generator<FileValue> {
    // An object at the margin, where the open one expects none, follows a line that was cut.
    if (text.startsWith("{") && !/[[,:]\s*$/.test(this.#pieces.at(-1) ?? "")) yield* this.end();
    if (text.startsWith(LINE_START) && this.#pieces[0]?.startsWith('{"queue":')) yield* this.end();
    let [start, inString] = [0, false];
    for (let at = 0; at < text.length; at++) {
      const char = text[at]!;
      if (inString) {
        if (char === "\\") at++;
        else if (char === '"') inString = false;
      } else if (this.#depth > 0) {
        if (char === '"') inString = true;
        else if (char === ",") this.#commas++;
        else if (char === "{" || char === "[") this.#depth++;
        else if ((char === "}" || char === "]") && --this.#depth === 0) {
          this.#pieces.push(text.slice(start, at + 1));
          yield* this.end();
        }
      } else if (char === "{") [start, this.#depth, this.openLine] = [at, 1, line];
      else if (char === "[" && this.arrayLine === 0) this.arrayLine = line;
      else if (char === "]" && this.arrayLine > 0) this.arrayLine = 0;
      else if (!/[\s,]/.test(char)) {
        const rest = text.slice(at).trimEnd();
        if (rest.includes("]")) this.arrayLine = 0;
        return yield { line, text: rest };
      }
    }
    if (this.#depth > 0) {
      this.#pieces.push(text.slice(start));
      this.openLength += text.length - start;
    }
    // No string of JSON goes on in the next line.
    if (inString) yield* this.end();
  }

  *end(): Generator<FileValue> {
    if (this.#pieces.length > 0) yield { line: this.openLine, text: this.#pieces.join("\n") };
    [this.#pieces, this.#depth, this.#commas, this.openLength] = [[], 0, 0, 0];
  }
}
