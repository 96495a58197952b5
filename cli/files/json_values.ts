/**
 * Splits a file of any size into its JSON values, without parsing them or loading the whole file.
 * The values may be one per line, pretty-printed over several lines, or the items of an array.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { LINE_START } from "./export_file.ts";
import { chunksOf, readErrorThrower } from "./files.ts";
import type { Io } from "../terminal/io.ts";

/**
 * The message limits are enforced here only above these sizes. Smaller values are left to the
 * caller, which knows whether the limits apply to them.
 */
const MAX_UNCHECKED_VALUE_CHARS = 2 ** 20;
const MAX_UNCHECKED_LINE_BYTES = 2 ** 26;

/** PowerShell 5 saves redirected output as UTF-16, and can damage non-ASCII text as it does so. */
const ENCODING_ADVICE = "save it as UTF-8. To write an export, use --out instead of '>'";

/**
 * Matches the inside of a string. An exported body has an escaped quote every few characters, so
 * this is faster than a search for each quote. The bound keeps the engine's stack small.
 */
const STRING_CONTENT = /[^"\\]*(?:\\.[^"\\]*){0,1000}/sy;

/** The text of one value. It may be invalid JSON: a broken line does not affect its neighbours. */
export interface FileValue {
  /** The number of the line on which the value begins, counted from 1. */
  readonly line: number;
  readonly text: string;
}

interface MessageLimits {
  readonly maxValues: number;
  readonly maxBytes: number;
}

/** Yields the values in a UTF-8 file. Error messages call the file `name`. */
export async function* readJsonValues(
  io: Io,
  path: string,
  name: string = path,
  { maxValues, maxBytes }: MessageLimits = { maxValues: Infinity, maxBytes: Infinity },
): AsyncGenerator<FileValue> {
  const refuse = readErrorThrower(name);
  const splitter = new Splitter();
  const decoder = new TextDecoder("utf-8", { fatal: true });
  let lineNumber = 0;
  for await (const bytes of splitLines(chunksOf(io, path))) {
    io.signal.throwIfAborted();
    lineNumber++;
    if (bytes.length > Math.max(maxBytes, MAX_UNCHECKED_LINE_BYTES) && !isSizeExempt(bytes)) {
      refuse(`line ${lineNumber} exceeds limits.maxBytes (${maxBytes})`);
    }
    let text: string;
    try {
      text = decoder.decode(bytes);
    } catch {
      text = decodeTruncatedLine(bytes) ??
        refuse(`line ${lineNumber} is not UTF-8; ${ENCODING_ADVICE}`);
    }
    for (const value of splitter.read(text, lineNumber)) yield value;
    // The splitter buffers a multi-line value until it is complete, so limit its growth.
    const { openLine, openValues, openLength } = splitter;
    if (
      openLength > MAX_UNCHECKED_VALUE_CHARS && (openValues > maxValues || openLength > maxBytes)
    ) {
      refuse(
        `the value that starts on line ${openLine} exceeds limits.maxValues (${maxValues}) ` +
          `or limits.maxBytes (${maxBytes})`,
      );
    }
  }
  yield* splitter.end();
  if (splitter.arrayLine > 0) {
    refuse(`the array that starts on line ${splitter.arrayLine} is not closed`);
  }
}

/**
 * Returns true if a line is allowed to exceed `maxBytes`. An array contains many messages, and a
 * line written by `bq export` may contain a message that was too large for its worker.
 */
function isSizeExempt(line: Uint8Array): boolean {
  const start = new TextDecoder().decode(line.subarray(0, 100)).trimStart();
  return start.startsWith("[") || start.startsWith(LINE_START);
}

/** Decodes a line of `bq export` that is cut off mid-character. Returns undefined for others. */
function decodeTruncatedLine(bytes: Uint8Array): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: true });
    return text.startsWith(LINE_START) ? text : undefined;
  } catch {
    return undefined;
  }
}

async function* splitLines(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let pieces: Uint8Array[] = [];
  for await (const { buffer, byteOffset, length } of chunks) {
    // On Deno, a plain array searches faster than a `Buffer`.
    const chunk = new Uint8Array(buffer, byteOffset, length);
    let start = 0;
    for (let end = chunk.indexOf(0x0a); end >= 0; end = chunk.indexOf(0x0a, start)) {
      const lastPiece = chunk.subarray(start, end);
      yield pieces.length === 0 ? lastPiece : Buffer.concat([...pieces, lastPiece]);
      pieces = [];
      start = end + 1;
    }
    pieces.push(chunk.subarray(start));
  }
  yield Buffer.concat(pieces);
}

/** Returns the index of the quote that closes the string at `start`, or else the text's length. */
function closingQuoteOf(text: string, start: number): number {
  for (let index = start + 1;;) {
    STRING_CONTENT.lastIndex = index;
    STRING_CONTENT.test(text);
    const end = STRING_CONTENT.lastIndex;
    if (text[end] === '"') return end;
    if (end === index) return text.length;
    index = end;
  }
}

/**
 * Finds where top-level objects begin and end. It tracks only brackets and strings, and leaves the
 * rest of the syntax to the parser. The _open_ value is an object that has begun but not yet ended.
 */
class Splitter {
  /** The line on which the enclosing array begins, or 0 outside an array. */
  arrayLine = 0;
  /** The nesting depth inside the open value, or 0 if no value is open. */
  #depth = 0;
  /** The line on which the open value begins. */
  openLine = 0;
  /** The number of commas so far in the open value, not counting those in strings. */
  #commas = 0;
  /** The number of characters buffered for the open value. */
  openLength = 0;
  #bufferedLines: string[] = [];

  /** A lower bound on the number of JSON values inside the open value. */
  get openValues(): number {
    return this.#commas + this.#depth;
  }

  /** Consumes one line, and yields the values that end in it. */
  *read(text: string, line: number): Generator<FileValue> {
    // An unindented `{` can continue the open value only after `[`, `,` or `:`. Otherwise the open
    // value was cut off, so end it.
    if (text.startsWith("{") && !/[[,:]\s*$/.test(this.#bufferedLines.at(-1) ?? "")) {
      yield* this.end();
    }
    // A line written by `bq export` never continues another one, wherever that one was cut off.
    if (text.startsWith(LINE_START) && this.#bufferedLines[0]?.startsWith('{"queue":')) {
      yield* this.end();
    }
    let valueStart = 0;
    let inString = false;
    for (let index = 0; index < text.length; index++) {
      const char = text[index]!;
      if (this.#depth > 0) {
        if (char === '"') {
          index = closingQuoteOf(text, index);
          inString = index === text.length;
        } else if (char === ",") this.#commas++;
        else if (char === "{" || char === "[") this.#depth++;
        else if (char === "}" || char === "]") this.#depth--;
        if (this.#depth === 0) {
          this.#bufferedLines.push(text.slice(valueStart, index + 1));
          yield* this.end();
        }
      } else if (char === "{") {
        valueStart = index;
        this.#depth = 1;
        this.openLine = line;
      } else if (char === "[" && this.arrayLine === 0) this.arrayLine = line;
      else if (char === "]" && this.arrayLine > 0) this.arrayLine = 0;
      else if (!/[\s,]/.test(char)) {
        // This is not an object, so pass the rest of the line on as one value.
        const restOfLine = text.slice(index).trimEnd();
        if (restOfLine.includes("]")) this.arrayLine = 0;
        return yield { line, text: restOfLine };
      }
    }
    if (this.#depth > 0) {
      this.#bufferedLines.push(text.slice(valueStart));
      this.openLength += text.length - valueStart;
    }
    // A JSON string cannot span lines, so the value is broken and ends here.
    if (inString) yield* this.end();
  }

  /** Yields the open value, if any, even if it is incomplete, and resets for the next value. */
  *end(): Generator<FileValue> {
    if (this.#bufferedLines.length > 0) {
      yield { line: this.openLine, text: this.#bufferedLines.join("\n") };
    }
    this.#bufferedLines = [];
    this.#depth = 0;
    this.#commas = 0;
    this.openLength = 0;
  }
}
