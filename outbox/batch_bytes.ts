/**
 * Limits the size in bytes of the batch of outbox rows that a relay claims at a time.
 *
 * @module
 */

/**
 * A claim stops adding rows once their bodies reach this size. It includes the row that crosses the
 * limit, so even a larger row can be claimed.
 */
export const MAX_BATCH_BYTES = 4_194_304;

/**
 * Returns the row limit for the next claim: how many rows of the last batch's average size it takes
 * to reach `MAX_BATCH_BYTES`.
 */
export function nextRowLimit(lastRowCount: number, lastBytes: number): number {
  return lastBytes === 0 ? Infinity : Math.ceil(lastRowCount * MAX_BATCH_BYTES / lastBytes);
}
