/**
 * Reads many entries of the companion by id, in _pieces_ of a bounded size. A job's record can hold
 * a result of 1 MiB, so a single call for hundreds of records would block the store.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { CompanionStore } from "./store.ts";

const MAX_IDS_PER_PIECE = 500;
const MAX_BYTES_PER_PIECE = 4_194_304;

type Entries = Awaited<ReturnType<CompanionStore["find"]>>;

/** The entries of consecutive ids. */
export interface Piece {
  /** The index of the first entry's id. */
  readonly start: number;
  readonly entries: Entries;
}

/**
 * Yields the entries of all ids, in order. Up to 500 small entries need only one call.
 *
 * @param find Makes one call of the store's `find`, with a timeout of its own.
 */
export async function* findInPieces(
  ids: readonly string[],
  find: (ids: readonly string[], maxBytes: number) => Promise<Entries>,
): AsyncGenerator<Piece> {
  let idCount = MAX_IDS_PER_PIECE;
  for (let start = 0; start < ids.length;) {
    const entries = await find(ids.slice(start, start + idCount), MAX_BYTES_PER_PIECE);
    if (entries.length === 0) {
      throw new BabelQueueError(
        "unsupported",
        "Cannot read from the companion: its store's find() returned an empty list. It must " +
          "return a timer or undefined for at least the first id",
      );
    }
    yield { start, entries };
    start += entries.length;
    // MySQL reads a whole row to learn its size, so do not ask for many more ids than will fit.
    idCount = Math.min(2 * entries.length, MAX_IDS_PER_PIECE);
  }
}
