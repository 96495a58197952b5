/**
 * Reads a subscription's backlog for `peek` and `size`, through a _reader_ of Pulsar's WebSocket
 * service. A reader has its own position, so reading does not affect the subscription.
 *
 * A reader also sees acknowledged messages, and Pulsar does not notify it of the end of the topic.
 * The topic's internal statistics therefore decide where to start, what to skip and where to stop.
 *
 * @module
 */

import {
  type Clock,
  type Peeked,
  readCursor,
  sleep,
  withOriginal,
  withTimeout,
} from "@bq/core/transport";
import { decodeBase64Field, decodeMessage, type Frame, PING } from "./frames.ts";
import { Socket } from "./socket.ts";
import { isBefore, parsePositions, type Position, readId, writeId } from "./ids.ts";
import { originalOf, toPeeked } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { queueOfTopic, type Topic } from "../connecting/topics.ts";

/** Timeout of the handshake, and of a ping. */
const REPLY_TIMEOUT_MS = 15_000;
/** Silence also ends a read, because the last entry may be a marker that no reader receives. */
const QUIET_TIMEOUT_MS = 5_000;
/** The number of messages that the service sends before it waits for an acknowledgement. */
const READ_AHEAD_MESSAGES = 100;

/** The broker's `internalStats` of a topic. A position has the form `ledger:entry`. */
export interface InternalStats {
  readonly numberOfEntries: number;
  readonly lastConfirmedEntry: string;
  /** Each subscription's progress, by its URL-encoded name. */
  readonly cursors: Readonly<
    Record<string, {
      /** Everything up to this position is acknowledged. */
      readonly markDeletePosition: string;
      /** Later acknowledged ranges, as in `[(1:2..1:5],(1:7..1:9]]`. Each excludes its start. */
      readonly individuallyDeletedMessages: string;
    }>
  >;
}

export interface ReadSetup {
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** An unpartitioned topic, or one partition. */
  readonly topic: Topic;
  readonly stats: InternalStats;
  /** The partition's index, or 0 for an unpartitioned topic. */
  readonly part: number;
  /** If set, reading resumes after this message. */
  readonly after: PeekCursor | undefined;
  /** Called if silence ended the read before the last entry was reached. */
  readonly onShort?: (() => void) | undefined;
}

/** Identifies the message after which `peek` resumes. Unrelated to the broker's `cursors`. */
export interface PeekCursor {
  readonly part: number;
  readonly position: Position;
  /** The message's index in its batch, or 0 if it is not in a batch. */
  readonly index: number;
}

/** Parses the `after` option of `peek`, which has the form `partition_ledger_entry_index`. */
export function parsePeekCursor(queue: string, after: string): PeekCursor {
  const [part, ledger, entry, index] = readCursor(queue, after, /^(\d+)_(\d+)_(\d+)_(\d+)$/);
  return { part: Number(part), position: [BigInt(ledger!), BigInt(entry!)], index: Number(index) };
}

/** Streams the messages that the subscription has not acknowledged. */
export async function* readBacklog(setup: ReadSetup): AsyncIterable<Peeked> {
  const { options, clock, stats, part, after } = setup;
  const progress = Object.entries(stats.cursors).find(([name]) =>
    decodeURIComponent(name.replaceAll("+", " ")) === options.subscription
  )?.[1];
  const [lastEntry] = parsePositions(stats.lastConfirmedEntry);
  let [startAfter] = parsePositions(progress?.markDeletePosition);
  // Start one entry before the cursor's, because that entry may be a batch with further messages.
  if (after !== undefined && (startAfter === undefined || isBefore(startAfter, after.position))) {
    startAfter = [after.position[0], after.position[1] - 1n];
  }
  if (stats.numberOfEntries === 0 || lastEntry === undefined) return;
  if (startAfter !== undefined && !isBefore(startAfter, lastEntry)) return;
  const ackedBounds = parsePositions(progress?.individuallyDeletedMessages);
  for await (const frame of readFramesAfter(startAfter, setup)) {
    const { position, batch } = readId(decodeBase64Field(frame["messageId"]));
    const isLastInEntry = batch === undefined || batch.index + 1 === batch.size;
    // The bounds alternate between a range's exclusive start and its inclusive end. So the message
    // is inside a range if the first bound at or after its position has an odd index.
    const isAcked = ackedBounds.findIndex((bound) => !isBefore(bound, position)) % 2 === 1;
    const batchIndex = batch?.index ?? 0;
    const isAfterCursor = after === undefined || isBefore(after.position, position) ||
      (!isBefore(position, after.position) && batchIndex > after.index);
    if (isAfterCursor && !isAcked) {
      const enqueuedAtMs = Date.parse(String(frame["publishTime"]));
      const id = [part, ...position, batchIndex].join("_");
      const received = decodeMessage(frame);
      const peeked = toPeeked(received, clock.now() - enqueuedAtMs);
      yield withOriginal(
        { ...peeked, id, cursor: id, ...(enqueuedAtMs > 0 && { enqueuedAtMs }) },
        originalOf(received, (topic) => queueOfTopic(topic, options)),
      );
    }
    if (isLastInEntry && !isBefore(position, lastEntry)) return;
  }
  setup.onShort?.();
}

/** Opens a reader, and yields its message frames until none arrives for `QUIET_TIMEOUT_MS`. */
async function* readFramesAfter(
  startAfter: Position | undefined,
  { options, clock, signal, topic }: ReadSetup,
): AsyncIterable<Frame> {
  const inbox: (Frame | Error)[] = [];
  let wakeReader = (): void => {};
  const addToInbox = (item: Frame | Error): void => {
    inbox.push(item);
    wakeReader();
  };
  const path = `reader/${topic.path}`;
  const query = {
    messageId: startAfter === undefined ? "earliest" : writeId(startAfter),
    receiverQueueSize: String(READ_AHEAD_MESSAGES),
  };
  const socket = await withTimeout(
    REPLY_TIMEOUT_MS,
    clock,
    signal,
    (signal) => Socket.open(options, { path, query, signal, frame: addToInbox, lost: addToInbox }),
  );
  // The transport may close while this generator is suspended, when `finally` cannot run.
  const onTransportClosed = (): void => {
    socket.destroy();
    addToInbox(new Error("the transport is closed"));
  };
  signal.addEventListener("abort", onTransportClosed);
  const nextItem = async (timeoutMs: number): Promise<Frame | Error | undefined> => {
    if (inbox.length === 0) {
      await sleep(clock, timeoutMs, new Promise<void>((resolve) => wakeReader = resolve));
    }
    return inbox.shift();
  };
  try {
    for (;;) {
      let item = await nextItem(QUIET_TIMEOUT_MS);
      // Silence means that nothing is left only if the broker still answers a ping.
      const wasQuiet = item === undefined;
      if (item === undefined) {
        socket.send(PING);
        item = await nextItem(REPLY_TIMEOUT_MS) ?? new Error("the broker has stopped responding");
      }
      if (item instanceof Error) throw item;
      // A frame without a message id is the answer to a ping.
      if (typeof item["messageId"] !== "string") {
        if (wasQuiet) return;
        continue;
      }
      yield item;
      // A reader's acknowledgement serves only as flow control.
      socket.send(JSON.stringify({ messageId: item["messageId"] }));
    }
  } finally {
    signal.removeEventListener("abort", onTransportClosed);
    socket.destroy();
  }
}
