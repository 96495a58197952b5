/**
 * Finds and redacts _quotes_: the parts of a text that repeat all or part of a personal value.
 * `redact.ts` uses it on the strings of an error.
 *
 * It indexes the texts by their fixed-length substrings (_fragments_), and looks up each fragment
 * of each value. The time is therefore linear in the size of the texts and of the values. Values can
 * have many megabytes, so a rolling hash rules out most of their fragments without a lookup.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import { decodedOffsets, decodeEscapes } from "./escapes.ts";

export const REDACTED = "[redacted]";

/** Matching this many characters of a value is enough, as parsers and databases truncate values. */
const FRAGMENT_LENGTH = 8;
/** A value that is shorter than this matches only as a whole word. */
const MIN_IN_WORD_LENGTH = 4;

/** The table of the texts' hashes has 2 to the power of this many slots. */
const SLOT_BITS = 18;

/** Two adjacent characters of one word. Only ASCII counts, as other scripts may not use spaces. */
const SAME_WORD = /^([a-z]{2}|\d{2})$/;

/** A case-insensitive search of fixed texts. `add` every value, then call `redactIn`. */
export class Quotes {
  readonly #texts: readonly string[];
  /** All fragments of the texts, by length. Each set is built on first use. */
  readonly #textFragments: Map<number, ReadonlySet<string>> = new Map();
  /** Has a 1 in the slot of each fragment of the texts that has the full `FRAGMENT_LENGTH`. */
  readonly #usedSlots: Uint8Array = new Uint8Array(2 ** SLOT_BITS);
  /** The fragments that also occur in a value, by length. */
  readonly #matches: Map<number, Set<string>> = new Map();

  constructor(texts: Iterable<string>) {
    // Decode the texts instead of escaping the values: an escaped fragment is only about one letter.
    const variants = new Set([...texts].flatMap((text) => [text, decodeEscapes(text)]));
    this.#texts = Array.from(variants, foldCase);
    for (const text of this.#texts) {
      for (let index = 0, hash = 0; index < text.length; index++) {
        hash = rollHash(hash, text.charCodeAt(index));
        this.#usedSlots[slotOf(hash)] = 1;
      }
    }
  }

  /** Searches the texts for a value, both as it is and in JSON, URL and form encoding. */
  add(value: string): void {
    const encodings = [
      value.trim(),
      JSON.stringify(value).slice(1, -1),
      orUndefined(() => encodeURIComponent(value)),
      orUndefined(() => encodeURI(value)),
      new URLSearchParams({ "": value }).toString().slice("=".length),
    ];
    for (const encoded of new Set(encodings)) {
      if (!encoded?.trim()) continue;
      const length = Math.min(encoded.length, FRAGMENT_LENGTH);
      const textFragments = this.#fragmentsOfLength(length);
      const foldedValue = foldCase(encoded);
      for (let end = 1, hash = 0; end <= foldedValue.length; end++) {
        hash = rollHash(hash, foldedValue.charCodeAt(end - 1));
        if (end < length || (length === FRAGMENT_LENGTH && !this.#usedSlots[slotOf(hash)])) {
          continue;
        }
        const fragment = foldedValue.slice(end - length, end);
        if (!textFragments.has(fragment) || fragment.trim() === "") continue;
        this.#matches.set(length, (this.#matches.get(length) ?? new Set<string>()).add(fragment));
      }
    }
  }

  /** Replaces each quote with `REDACTED`. `text` must be one of the texts, or a part of one. */
  redactIn(text: string): string {
    const isQuoted = this.#findQuotes(text);
    const decoded = decodeEscapes(text);
    if (decoded !== text) {
      const offsets = decodedOffsets(text);
      this.#findQuotes(decoded).forEach((flag, index) => {
        if (flag) isQuoted.fill(1, offsets[index], offsets[index + 1]);
      });
    }
    // Replace each run of quoted characters with a single `REDACTED`.
    let result = "";
    for (let index = 0; index < text.length; index++) {
      if (!isQuoted[index]) result += text[index];
      else if (!isQuoted[index - 1]) result += REDACTED;
    }
    return result;
  }

  /** Returns a flag for each character of `text`, which is 1 inside a quote. */
  #findQuotes(text: string): Uint8Array {
    const foldedText = foldCase(text);
    const isInsideWord = (index: number): boolean =>
      SAME_WORD.test(foldedText.charAt(index - 1) + foldedText.charAt(index));
    const isQuoted = new Uint8Array(text.length);
    for (const [length, fragments] of this.#matches) {
      for (let start = 0; start + length <= text.length; start++) {
        if (!fragments.has(foldedText.slice(start, start + length))) continue;
        if (length < MIN_IN_WORD_LENGTH && (isInsideWord(start) || isInsideWord(start + length))) {
          continue;
        }
        isQuoted.fill(1, start, start + length);
      }
    }
    return isQuoted;
  }

  #fragmentsOfLength(length: number): ReadonlySet<string> {
    const cached = this.#textFragments.get(length);
    if (cached !== undefined) return cached;
    const fragments = new Set<string>();
    for (const text of this.#texts) {
      for (let start = 0; start + length <= text.length; start++) {
        fragments.add(text.slice(start, start + length));
      }
    }
    this.#textFragments.set(length, fragments);
    return fragments;
  }
}

/** Adds a character to a 32-bit hash, and shifts out the one `FRAGMENT_LENGTH` positions earlier. */
function rollHash(hash: number, charCode: number): number {
  return (hash << Math.ceil(32 / FRAGMENT_LENGTH)) ^ charCode;
}

/** Spreads hashes evenly over the slots, by Fibonacci hashing. */
function slotOf(hash: number): number {
  return Math.imul(hash, 0x9e3779b1) >>> (32 - SLOT_BITS);
}

/**
 * Lowercases a text so that offsets and substrings still match. With `toLowerCase` alone, `İ` would
 * become two characters, and `Σ` would depend on its position in the word.
 */
function foldCase(text: string): string {
  return text.replaceAll("İ", "i").toLowerCase().replaceAll("ς", "σ");
}
