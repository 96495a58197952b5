/**
 * Tells whether a message fits the heap, because a process that runs out of it ends without an error to catch.
 *
 * @module
 */

import { getHeapStatistics } from "node:v8";

/** Checking a message keeps so many copies of its text at once. */
const COPIES = 4;
/** The part of the heap that the program itself and its young objects take. */
const RESERVED_BYTES = 112 * 2 ** 20;
/** A shorter text fits any heap on which the command starts. */
const MAX_UNCHECKED = 2 ** 22;

/** Returns why the text of a message is too large for this process; undefined when it fits. */
export function heapProblem(text: string): string | undefined {
  // Bun has no fixed limit, and reports an estimate.
  if (text.length <= MAX_UNCHECKED || "Bun" in globalThis) return undefined;
  // One character beyond Latin-1, also as an escape, makes all of a text take two bytes each.
  const width = /[\u0100-\uffff]|\\u(?!00)/.test(text) ? 2 : 1;
  const needed = RESERVED_BYTES + COPIES * width * text.length;
  if (needed <= getHeapStatistics().heap_size_limit) return undefined;
  const flag = `--max-old-space-size=${Math.ceil(needed / 2 ** 27) * 128}`;
  const setting = "Deno" in globalThis ? "DENO_V8_FLAGS" : "NODE_OPTIONS";
  return `its ${
    Math.round(text.length / 1e6)
  } million characters need a larger heap than this process has; ` +
    `set ${setting}=${flag}`;
}
