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

/** Ready messages are copied in pages of this size. The queue may change between two pages. */
const READY_PAGE_SIZE = 1_000;
/** The states in listing order. The code and the cursors use the index, so 0 means `ready`. */
const STATES = ["ready", "delayed", "inFlight"] as const;
/** `<index in STATES>_<rank>_<order>`. The rank of a ready message is written as 0. */
const CURSOR_PATTERN = /^([012])_([-+.e\d]+)_(-?[.\d]+)$/;

/** Yields copies of the messages that are in `queue` when iteration starts, if the queue exists. */
export function* peekMessages(
  queueName: string,
  queue: MemoryQueue | undefined,
  nowMs: number,
  { max = 100, after }: PeekOptions,
): Generator<Peeked, void> {
  // Without a cursor, the defaults point just before the first ready message.
  const [cursorStateIndex = 0, cursorRank = 0, cursorOrder = -1] = after === undefined
    ? []
    : readCursor(queueName, after, CURSOR_PATTERN).map(Number);
  if (queue === undefined) return;
  // If ready messages alone fill the result, skip copying and sorting the other states.
  const hasEnoughReady = queue.size(nowMs).ready >= max && after === undefined;
  const [delayed = [], inFlight = []] = hasEnoughReady
    ? []
    : [queue.notReady("delayed"), queue.notReady("inFlight")];
  let remaining = max;
  for (
    const [stateIndex, messages] of [readReady(queue, cursorOrder, max), delayed, inFlight]
      .entries()
  ) {
    if (stateIndex < cursorStateIndex) continue;
    for (const message of messages) {
      // In the cursor's own state, skip the messages at or before the cursor, comparing by rank and
      // then by order. For ready messages, `readReady` has done so already.
      if (
        stateIndex > 0 && stateIndex === cursorStateIndex &&
        (message.rank - cursorRank || message.order - cursorOrder) <= 0
      ) continue;
      if (remaining <= 0) return;
      remaining--;
      yield {
        body: new Uint8Array(message.body),
        headers: message.headers,
        state: STATES[stateIndex]!,
        id: String(message.order),
        cursor: `${stateIndex}_${stateIndex === 0 ? 0 : message.rank}_${message.order}`,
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
  const { nextOrder: orderLimit } = queue;
  for (let lastOrder = afterOrder;;) {
    const page = queue.ready(lastOrder, Math.min(READY_PAGE_SIZE, max)).filter(({ order }) =>
      order < orderLimit
    );
    if (page.length === 0) return;
    yield* page;
    lastOrder = page.at(-1)!.order;
  }
}
