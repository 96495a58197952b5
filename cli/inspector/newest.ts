/**
 * Lists one page of a queue, newest first. No broker can read backwards, so each page scans all
 * messages and keeps the newest ones that are older than the previous page.
 *
 * @module
 */

import type { FoundMessage } from "@bq/core/operations";
import { HTTPException } from "hono/http-exception";

/** A row, with the cursor at which the list continues after it. */
export interface Listed<Row> {
  readonly cursor: string;
  readonly row: Row;
}

/** A message's sort key: its failure or creation time, with its scan position to break ties. */
type SortKey = readonly [atMs: number, index: number];

/**
 * Rendering is normally deferred until the scan ends. A message larger than this is rendered
 * immediately, so that a whole page of large bodies is never in memory.
 */
const MAX_DEFERRED_BYTES = 65_536;

function isNewer([atMs, index]: SortKey, [otherMs, otherIndex]: SortKey): boolean {
  return atMs === otherMs ? index > otherIndex : atMs > otherMs;
}

function parseCursor(cursor: string): SortKey {
  const [, atMs, index] = /^(-?\d+)_(\d+)$/.exec(cursor) ?? [];
  if (index !== undefined) return [Number(atMs), Number(index)];
  throw new HTTPException(400, {
    message: "Cannot find this page of the list: the URL is invalid.",
  });
}

/** Returns the rows of the `max` newest messages that follow the cursor `after`, newest first. */
export async function listNewest<Row>(
  messages: AsyncIterable<FoundMessage>,
  max: number,
  after: string | undefined,
  renderRow: (message: FoundMessage) => Row,
): Promise<Listed<Row>[]> {
  // The first page has no cursor, so its bound is newer than any message.
  const upperBound: SortKey = after ? parseCursor(after) : [Infinity, 0];
  const newest: { readonly rank: SortKey; row(): Row }[] = [];
  // These helpers are outside the loop, so that a rendered row does not retain its message.
  const renderLater = (message: FoundMessage) => () => renderRow(message);
  const keepRendered = (row: Row) => () => row;
  let scanIndex = 0;
  for await (const message of messages) {
    const atMs = message.deadLetter?.failedAtMs ?? message.createdAtMs ?? 0;
    const rank: SortKey = [Math.trunc(atMs), scanIndex];
    scanIndex++;
    if (!isNewer(upperBound, rank)) continue;
    const insertAt = newest.findLastIndex((entry) => isNewer(entry.rank, rank)) + 1;
    if (insertAt === max) continue;
    const getRow = message.body.length > MAX_DEFERRED_BYTES
      ? keepRendered(renderRow(message))
      : renderLater(message);
    newest.splice(insertAt, 0, { rank, row: getRow });
    if (newest.length > max) newest.pop();
  }
  return newest.map(({ rank, row }) => ({ cursor: rank.join("_"), row: row() }));
}
