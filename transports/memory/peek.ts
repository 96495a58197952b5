/**
 * Implements `peek` for the memory transport: lists a queue's messages without removing them.
 *
 * Ready messages come first, sorted by `order`, which is their sequence number in the queue.
 * Delayed and then in-flight messages follow, sorted by `rank`, which is when their delay or lease
 * expires. A cursor encodes a position in this listing.
 *
 * @module
 */

import { type Peeked, type PeekOptions, readCursor } from "../kit/mod.ts";
import type { MemoryQueue, MessageView } from "./queue.ts";

/** Ready messages are read in pages, and the queue may change between two pages. */
const PAGE_SIZE = 1_000;
const STATES = ["ready", "delayed", "inFlight"] as const;
/** `<index in STATES>_<rank>_<order>`. The rank of a ready message is written as 0. */
const CURSOR_PATTERN = /^([012])_([-+.e\d]+)_(\d+)$/;

/** Yields copies of the messages that are in the queue when iteration starts. */
export function* peekAt(
  queueName: string,
  queue: MemoryQueue | undefined,
  nowMs: number,
  { max = 100, after }: PeekOptions,
): Generator<Peeked, void> {
  const [startState = 0, afterRank = 0, afterOrder = -1] = after === undefined
    ? []
    : readCursor(queueName, after, CURSOR_PATTERN).map(Number);
  if (queue === undefined) return;
  // If ready messages alone fill the result, skip copying and sorting the other states.
  const hasEnoughReady = queue.size(nowMs).ready >= max && after === undefined;
  const [delayed = [], leased = []] = hasEnoughReady
    ? []
    : [queue.notReady("delayed"), queue.notReady("inFlight")];
  let remaining = max;
  for (const [state, messages] of [readReady(queue, afterOrder, max), delayed, leased].entries()) {
    if (state < startState) continue;
    for (const message of messages) {
      // Skip messages up to the cursor. For ready messages, `readReady` has done so already.
      if (
        state > 0 && state === startState &&
        (message.rank - afterRank || message.order - afterOrder) <= 0
      ) continue;
      if (remaining-- <= 0) return;
      yield {
        body: new Uint8Array(message.body),
        headers: message.headers,
        state: STATES[state]!,
        id: String(message.order),
        cursor: `${state}_${state === 0 ? 0 : message.rank}_${message.order}`,
        enqueuedAtMs: message.enqueuedAtMs,
      };
    }
  }
}

/** Yields the ready messages after `afterOrder`, except those enqueued since iteration began. */
function* readReady(
  queue: MemoryQueue,
  afterOrder: number,
  max: number,
): Generator<MessageView, void> {
  const { nextOrder } = queue;
  for (let last = afterOrder;;) {
    const page = queue.ready(last, Math.min(PAGE_SIZE, max)).filter(({ order }) =>
      order < nextOrder
    );
    if (page.length === 0) return;
    yield* page;
    last = page.at(-1)!.order;
  }
}
