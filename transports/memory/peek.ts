/**
 * Reads a queue in memory page by page, and removes nothing.
 *
 * @module
 */

import { type Peeked, type PeekOptions, readCursor } from "../kit/mod.ts";
import type { MemoryQueue, Seen } from "./queue.ts";

/** Number of ready messages that are read at one moment. */
const PAGE = 1_000;
const STATES = ["ready", "delayed", "inFlight"] as const;
/** The index of the state, the rank and the order. */
const CURSOR = /^([012])_([-+.e\d]+)_(\d+)$/;

/** Yields copies of the messages that are there at the start: ready, then delayed, then in flight. */
export function* peekAt(
  name: string,
  queue: MemoryQueue | undefined,
  nowMs: number,
  { max = 100, after }: PeekOptions,
): Generator<Peeked, void> {
  const [from = 0, rank = 0, order = -1] = after === undefined
    ? []
    : readCursor(name, after, CURSOR).map(Number);
  if (queue === undefined) return;
  const filled = queue.size(nowMs).ready >= max && after === undefined;
  const [delayed = [], leased = []] = filled
    ? []
    : [queue.notReady("delayed"), queue.notReady("inFlight")];
  let left = max;
  for (const [state, messages] of [readyOf(queue, order, max), delayed, leased].entries()) {
    if (state < from) continue;
    for (const seen of messages) {
      if (state > 0 && state === from && (seen.rank - rank || seen.order - order) <= 0) continue;
      if (left-- <= 0) return;
      yield {
        body: new Uint8Array(seen.body),
        headers: seen.headers,
        state: STATES[state]!,
        id: String(seen.order),
        cursor: `${state}_${state === 0 ? 0 : seen.rank}_${seen.order}`,
        enqueuedAtMs: seen.enqueuedAtMs,
      };
    }
  }
}

function* readyOf(queue: MemoryQueue, afterOrder: number, max: number): Generator<Seen, void> {
  const { nextOrder } = queue;
  for (let last = afterOrder;;) {
    const page = queue.ready(last, Math.min(PAGE, max)).filter(({ order }) => order < nextOrder);
    if (page.length === 0) return;
    yield* page;
    last = page.at(-1)!.order;
  }
}
