/**
 * Finds where a peek continues after a cursor. Indexes shift when messages leave the queue, so a
 * cursor also holds the fingerprints of its message and of the _successor_, the message that
 * followed it. Either one identifies the position, because the other may have left too.
 *
 * @module
 */

import { readCursor } from "@bq/core/transport";
import { hashMessage } from "./trail.ts";

/** The form is `<state index>_<index>[_<fingerprint>[_<successor's fingerprint>]]`. */
const CURSOR_PATTERN = /^([012])_(\d{1,15})(?:_(\d{1,16}))?(?:_(\d{1,16}))?$/;
const FIRST_WINDOW_SIZE = 16;
/** The search doubles its window while a window is smaller than this. */
const TARGET_WINDOW_BYTES = 262_144;

/** A parsed cursor. Without a fingerprint, only its index gives the position. */
export interface Cursor {
  readonly stateIndex: number;
  readonly index: number;
  readonly fingerprint: number | undefined;
  readonly successor: number | undefined;
}

/** The index at which a peek continues, and the message that was there, if it is known. */
export interface Continuation {
  readonly index: number;
  readonly stored: Uint8Array | undefined;
}

/** Reads up to `count` stored messages, beginning at the index `start`. */
type ReadRange = (start: number, count: number) => Promise<Uint8Array[]>;

export function formatCursor(
  stateIndex: number,
  index: number,
  fingerprint: number | undefined,
  successor: number | undefined,
): string {
  if (fingerprint === undefined) return `${stateIndex}_${index}`;
  const cursor = `${stateIndex}_${index}_${fingerprint}`;
  return successor === undefined ? cursor : `${cursor}_${successor}`;
}

/** @throws {BabelQueueError} `invalid_option` if `text` is not a cursor of this transport. */
export function parseCursor(queue: string, text: string): Cursor {
  const [stateIndex, index, fingerprint, successor] = readCursor(queue, text, CURSOR_PATTERN)
    .map((group) => group === undefined ? undefined : Number(group));
  return { stateIndex: stateIndex!, index: index!, fingerprint, successor };
}

/**
 * Searches from the cursor's index towards the head, where removals shift messages. It then
 * searches one page onwards, in case messages were inserted before the cursor. If both messages
 * have left, the peek restarts at the head, which may repeat messages but skips none.
 */
export async function findContinuation(
  cursor: Cursor,
  pageSize: number,
  readRange: ReadRange,
): Promise<Continuation> {
  if (cursor.fingerprint === undefined) return { index: cursor.index + 1, stored: undefined };
  for (let end = cursor.index + 1, size = FIRST_WINDOW_SIZE; end > 0;) {
    const start = Math.max(0, end - size);
    const members = await readRange(start, end - start + 1);
    const fingerprints = members.map(hashMessage);
    // The extra message at `end` can be the successor, but not the cursor's own message.
    const ownOffset = fingerprints.lastIndexOf(cursor.fingerprint, end - start - 1);
    const successorOffset = fingerprints.lastIndexOf(cursor.successor ?? NaN);
    const found = continuationAt(start, members, ownOffset, successorOffset);
    if (found !== undefined) return found;
    const bytes = members.reduce((sum, { length }) => sum + length, size);
    if (members.length > 0 && bytes < TARGET_WINDOW_BYTES) size *= 2;
    end = members.length > 0 ? start : await findLength(start, readRange);
  }
  const members = await readRange(cursor.index + 1, pageSize + 1);
  const fingerprints = members.map(hashMessage);
  const ownOffset = fingerprints.indexOf(cursor.fingerprint);
  const successorOffset = fingerprints.indexOf(cursor.successor ?? NaN);
  return continuationAt(cursor.index + 1, members, ownOffset, successorOffset) ??
    { index: 0, stored: undefined };
}

/**
 * Finds the number of messages, which is at most `max`, by binary search. A tool's user may not
 * have the permission to count them.
 */
async function findLength(max: number, readRange: ReadRange): Promise<number> {
  let low = 0;
  for (let high = max; low < high;) {
    const middle = Math.floor((low + high) / 2);
    if ((await readRange(middle, 1)).length > 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * Converts the offsets at which a window has the two messages (-1 if not) to a position. If they
 * disagree, one match may be an identical message, so the earlier position is the safe one.
 */
function continuationAt(
  start: number,
  members: readonly Uint8Array[],
  ownOffset: number,
  successorOffset: number,
): Continuation | undefined {
  const offset = Math.min(
    ownOffset < 0 ? Infinity : ownOffset + 1,
    successorOffset < 0 ? Infinity : successorOffset,
  );
  return offset === Infinity ? undefined : { index: start + offset, stored: members[offset] };
}
