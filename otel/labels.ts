/**
 * Bounds the values of a metric's attribute: each value is a series that the provider keeps forever.
 *
 * @module
 */

import { MAX_MESSAGE, shortened } from "../core/shorten.ts";

/** The value that stands for all others, as in the semantic conventions. */
const OTHER = "_OTHER";

/** The first values of one attribute. */
export class Labels {
  readonly #known: Set<string> = new Set();
  readonly #max: number;

  constructor(max: number) {
    this.#max = max;
  }

  /** Returns the label of a value, which becomes known if there is room. */
  add(value: string): string {
    if (this.#known.size < this.#max) this.#known.add(shortened(value, MAX_MESSAGE));
    return this.of(value);
  }

  /** Returns a known value, and `_OTHER` for every other. */
  of(value: string): string {
    const label = shortened(value, MAX_MESSAGE);
    return this.#known.has(label) ? label : OTHER;
  }
}
