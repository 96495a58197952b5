/**
 * Estimates whether a message fits in the heap before `bq import` processes it. Running out of heap
 * kills the process, with no error to catch.
 *
 * @module
 */

import { getHeapStatistics } from "node:v8";

/** How many copies of a message's text are in memory at the same time while it is validated. */
const TEXT_COPIES = 4;
/** The part of the heap taken by the program itself and by V8's young generation. */
const RESERVED_BYTES = 112 * 2 ** 20;
/** A text up to this length fits in any heap that is large enough to start the command. */
const MAX_UNCHECKED_CHARS = 2 ** 22;

/** Explains why a message's text is too large for this process. Returns undefined if it fits. */
export function heapProblem(text: string): string | undefined {
  // Bun has no fixed heap limit, and reports only an estimate.
  if (text.length <= MAX_UNCHECKED_CHARS || "Bun" in globalThis) return undefined;
  // V8 stores a string with two bytes per character if any character is beyond Latin-1. The pattern
  // also finds JSON escapes of such characters.
  const bytesPerChar = /[\u0100-\uffff]|\\u(?!00)/.test(text) ? 2 : 1;
  const neededBytes = RESERVED_BYTES + TEXT_COPIES * bytesPerChar * text.length;
  if (neededBytes <= getHeapStatistics().heap_size_limit) return undefined;
  // The flag is in MiB. Round up to a multiple of 128 MiB, which is 2 ** 27 bytes.
  const flag = `--max-old-space-size=${Math.ceil(neededBytes / 2 ** 27) * 128}`;
  const envVariable = "Deno" in globalThis ? "DENO_V8_FLAGS" : "NODE_OPTIONS";
  return `the message (${Math.round(text.length / 1e6)} million characters) is too large for ` +
    `this process's heap; set ${envVariable}=${flag}`;
}
