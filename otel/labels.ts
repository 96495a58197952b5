/**
 * Limits the cardinality of a metric attribute, because each distinct value creates a time series
 * that the provider keeps forever.
 *
 * @module
 */

import { MAX_MESSAGE, shortened } from "../core/shorten.ts";

/** The label for all values beyond the limit, as in OpenTelemetry's semantic conventions. */
const OTHER = "_OTHER";

/** Gives the first `max` values of an attribute their own label. Later values share `_OTHER`. */
export class Labels {
  readonly #known: Set<string> = new Set();
  readonly #max: number;

  constructor(max: number) {
    this.#max = max;
  }

  /** Registers the value if there is room, and returns its label. */
  add(value: string): string {
    if (this.#known.size < this.#max) this.#known.add(shortened(value, MAX_MESSAGE));
    return this.of(value);
  }

  /** Returns the value's label without registering it: `_OTHER` unless it is already known. */
  of(value: string): string {
    const label = shortened(value, MAX_MESSAGE);
    return this.#known.has(label) ? label : OTHER;
  }
}
