/**
 * The error thrown for an invalid filter.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { escapeInvisible } from "../../../internal/util/typed_text.ts";

/** A syntax error in a filter, with code `invalid_option`. `position` and `length` locate it. */
export class FilterError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "FilterError";

  /** The whole filter. */
  readonly text: string;
  /** Zero-based index of the first invalid character; `text.length` if the filter ends too soon. */
  readonly position: number;
  /** Number of invalid characters, at least 1. */
  readonly length: number;

  /**
   * Creates the error.
   *
   * @param text The whole filter.
   * @param position Index of the first invalid character.
   * @param length Number of invalid characters.
   * @param why The problem, and how to fix it.
   */
  constructor(text: string, position: number, length: number, why: string) {
    super(
      "invalid_option",
      `Cannot read the filter at column ${position + 1}: ${escapeInvisible(why)}`,
    );
    this.name = "FilterError";
    this.text = text;
    this.position = position;
    this.length = Math.max(1, length);
  }
}
