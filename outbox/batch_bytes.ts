/**
 * The bound of a batch in bytes.
 *
 * @module
 */

/** A claim takes no further row when its bodies have reached this size. So it always takes one. */
export const MAX_BATCH_BYTES = 4_194_304;

/**
 * Returns the most rows to ask for after a batch: after large rows, as many as would have filled it.
 *
 * @param rows The rows of the last batch.
 * @param bytes The size of their bodies.
 */
export function rowsAfter(rows: number, bytes: number): number {
  return bytes === 0 ? Infinity : Math.ceil(rows * MAX_BATCH_BYTES / bytes);
}
