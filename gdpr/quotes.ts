/**
 * Finds where texts quote personal values, in whole or in part, in time linear in both.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";

/** Stands in the place of a personal value. */
export const REDACTED = "[redacted]";

/** A part of this length counts as a quote: parsers and databases quote a value cut off. */
const PART = 8;
/** A value below this length counts only as a whole word. */
const WORD = 4;

/** Two characters of one word. Other scripts may have no spaces between words. */
const JOINED = /^([a-z]{2}|\d{2})$/;

/** The quotes of some values in some texts. Letter case does not matter. */
export class Quotes {
  readonly #texts: readonly string[];
  /** The parts of the texts, by their length. */
  readonly #parts: Map<number, ReadonlySet<string>> = new Map();
  /** Those that a value has too. */
  readonly #found: Map<number, Set<string>> = new Map();

  constructor(texts: Iterable<string>) {
    this.#texts = Array.from(texts, folded);
  }

  /** Looks for a value: as it is, and as JSON, a URL and a form write it. */
  add(value: string): void {
    const forms = [
      value.trim(),
      JSON.stringify(value).slice(1, -1),
      orUndefined(() => encodeURIComponent(value)),
      orUndefined(() => encodeURI(value)),
      new URLSearchParams({ "": value }).toString().slice("=".length),
    ];
    for (const form of new Set(forms)) {
      if (!form?.trim()) continue;
      const length = Math.min(form.length, PART);
      const parts = this.#partsOf(length);
      const text = folded(form);
      for (let at = 0; at + length <= text.length; at++) {
        const part = text.slice(at, at + length);
        if (!parts.has(part) || part.trim() === "") continue;
        this.#found.set(length, (this.#found.get(length) ?? new Set<string>()).add(part));
      }
    }
  }

  /** One of the texts, or a part of one, without its quotes. */
  removeFrom(text: string): string {
    const lower = folded(text);
    const joinedAt = (at: number): boolean => JOINED.test(lower.charAt(at - 1) + lower.charAt(at));
    const quoted = new Uint8Array(text.length);
    for (const [length, parts] of this.#found) {
      for (let at = 0; at + length <= text.length; at++) {
        if (!parts.has(lower.slice(at, at + length))) continue;
        if (length < WORD && (joinedAt(at) || joinedAt(at + length))) continue;
        quoted.fill(1, at, at + length);
      }
    }
    let rest = "";
    for (let at = 0; at < text.length; at++) {
      if (!quoted[at]) rest += text[at];
      else if (!quoted[at - 1]) rest += REDACTED;
    }
    return rest;
  }

  #partsOf(length: number): ReadonlySet<string> {
    const kept = this.#parts.get(length);
    if (kept !== undefined) return kept;
    const parts = new Set<string>();
    for (const text of this.#texts) {
      for (let at = 0; at + length <= text.length; at++) parts.add(text.slice(at, at + length));
    }
    this.#parts.set(length, parts);
    return parts;
  }
}

/** Lower case of the same length, which does not depend on a letter's neighbours. */
function folded(text: string): string {
  return text.replaceAll("İ", "i").toLowerCase().replaceAll("ς", "σ");
}
