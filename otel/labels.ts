/**
 * Limits the cardinality of a metric attribute, because each distinct value creates a time series
 * that the provider keeps forever.
 *
 * @module
 */

import { MAX_MESSAGE_LENGTH, truncateText } from "../core/shorten.ts";

/** The label for all values beyond the limit, as in OpenTelemetry's semantic conventions. */
const OVERFLOW_LABEL = "_OTHER";

/** Lets the first `max` distinct values of an attribute through. Later values become `_OTHER`. */
export class CardinalityLimiter {
  readonly #labels: Set<string> = new Set();
  readonly #maxLabels: number;

  constructor(max: number) {
    this.#maxLabels = max;
  }

  /** Registers the value if the limit allows, and returns its label: the value, or `_OTHER`. */
  register(value: string): string {
    if (this.#labels.size < this.#maxLabels) {
      this.#labels.add(truncateText(value, MAX_MESSAGE_LENGTH));
    }
    return this.labelFor(value);
  }

  /** Returns the value's label without registering it: `_OTHER` unless it is already known. */
  labelFor(value: string): string {
    const label = truncateText(value, MAX_MESSAGE_LENGTH);
    return this.#labels.has(label) ? label : OVERFLOW_LABEL;
  }
}
