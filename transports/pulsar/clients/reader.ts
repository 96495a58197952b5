/**
 * Reads the backlog of a subscription with a reader of the WebSocket service. A reader has its own
 * position, so the subscription does not change.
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
import { bytesOf, type Frame, PING, receivedOf } from "./frames.ts";
import { Socket } from "./socket.ts";
import { isBefore, type Position, positionsIn, readId, writeId } from "./ids.ts";
import { originalOf, toPeeked } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { queueOfTopic, type Topic } from "../connecting/topics.ts";

/** Timeout of the handshake and of a ping, in milliseconds. */
const ANSWER_TIMEOUT_MS = 15_000;
/** The last entry can be an internal marker that no reader gets, so a quiet time ends the read too. */
const QUIET_TIMEOUT_MS = 5_000;
/** Messages that the service sends ahead. */
const READ_AHEAD = 100;

/** The broker's `internalStats` of a topic. A position has the form `ledger:entry`. */
export interface InternalStats {
  readonly numberOfEntries: number;
  readonly lastConfirmedEntry: string;
  /** The keys are the names of subscriptions, URL-encoded. */
  readonly cursors: Readonly<
    Record<string, {
      /** Everything up to this position is acknowledged. */
      readonly markDeletePosition: string;
      /** Acknowledged ranges after it, for instance `[(1:2..1:5],(1:7..1:9]]`. */
      readonly individuallyDeletedMessages: string;
    }>
  >;
}

/** The arguments of {@linkcode readBacklog}. */
export interface ReadSetup {
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** A topic without partitions, or one partition. */
  readonly topic: Topic;
  readonly stats: InternalStats;
  /** The number of the partition; 0 for a topic without partitions. */
  readonly part: number;
  /** The message behind which reading continues. */
  readonly after: Cursor | undefined;
  /** Called when a quiet time has ended the read before the last entry. */
  readonly onShort?: (() => void) | undefined;
}

/** The place of a message. */
export interface Cursor {
  readonly part: number;
  readonly position: Position;
  /** Its index in a batch; 0 for a message that has an entry to itself. */
  readonly index: number;
}

/** Reads the option `after`. */
export function cursorOf(queue: string, after: string): Cursor {
  const [part, ledger, entry, index] = readCursor(queue, after, /^(\d+)_(\d+)_(\d+)_(\d+)$/);
  return { part: Number(part), position: [BigInt(ledger!), BigInt(entry!)], index: Number(index) };
}

/** Streams the messages that the subscription has not acknowledged. */
export async function* readBacklog(setup: ReadSetup): AsyncIterable<Peeked> {
  const { options, clock, stats, part, after } = setup;
  const cursor = Object.entries(stats.cursors).find(([name]) =>
    decodeURIComponent(name.replaceAll("+", " ")) === options.subscription
  )?.[1];
  const [last] = positionsIn(stats.lastConfirmedEntry);
  let [start] = positionsIn(cursor?.markDeletePosition);
  // The entry of the cursor is read again, because it may be a batch with more messages.
  if (after !== undefined && (start === undefined || isBefore(start, after.position))) {
    start = [after.position[0], after.position[1] - 1n];
  }
  if (stats.numberOfEntries === 0 || last === undefined) return;
  if (start !== undefined && !isBefore(start, last)) return;
  const bounds = positionsIn(cursor?.individuallyDeletedMessages);
  for await (const frame of framesAfter(start, setup)) {
    const { position, batch } = readId(bytesOf(frame["messageId"]));
    const endsEntry = batch === undefined || batch.index + 1 === batch.size;
    // The bounds alternate: the start of an acknowledged range, its end, the next start.
    const acknowledged = bounds.findIndex((bound) => !isBefore(bound, position)) % 2 === 1;
    const index = batch?.index ?? 0;
    const isNew = after === undefined || isBefore(after.position, position) ||
      (!isBefore(position, after.position) && index > after.index);
    if (isNew && !acknowledged) {
      const enqueuedAtMs = Date.parse(String(frame["publishTime"]));
      const id = [part, ...position, index].join("_");
      const received = receivedOf(frame);
      const peeked = toPeeked(received, clock.now() - enqueuedAtMs);
      yield withOriginal(
        { ...peeked, id, cursor: id, ...(enqueuedAtMs > 0 && { enqueuedAtMs }) },
        originalOf(received, (topic) => queueOfTopic(topic, options)),
      );
    }
    if (endsEntry && !isBefore(position, last)) return;
  }
  setup.onShort?.();
}

async function* framesAfter(
  start: Position | undefined,
  { options, clock, signal, topic }: ReadSetup,
): AsyncIterable<Frame> {
  const arrived: (Frame | Error)[] = [];
  let wake = (): void => {};
  const push = (item: Frame | Error): void => {
    arrived.push(item);
    wake();
  };
  const path = `reader/${topic.path}`;
  const query = {
    messageId: start === undefined ? "earliest" : writeId(start),
    receiverQueueSize: String(READ_AHEAD),
  };
  const socket = await withTimeout(
    ANSWER_TIMEOUT_MS,
    clock,
    signal,
    (signal) => Socket.open(options, { path, query, signal, frame: push, lost: push }),
  );
  // The transport can close while the caller does not iterate.
  const close = (): void => {
    socket.destroy();
    push(new Error("the transport is closed"));
  };
  signal.addEventListener("abort", close);
  const next = async (timeoutMs: number): Promise<Frame | Error | undefined> => {
    if (arrived.length === 0) {
      await sleep(clock, timeoutMs, new Promise<void>((resolve) => wake = resolve));
    }
    return arrived.shift();
  };
  try {
    for (;;) {
      let item = await next(QUIET_TIMEOUT_MS);
      // Only a broker that answers has nothing more.
      const pinged = item === undefined;
      if (item === undefined) {
        socket.send(PING);
        item = await next(ANSWER_TIMEOUT_MS) ?? new Error("the broker has stopped responding");
      }
      if (item instanceof Error) throw item;
      if (typeof item["messageId"] !== "string") {
        if (pinged) return;
        continue;
      }
      yield item;
      // For a reader an acknowledgement is only flow control.
      socket.send(JSON.stringify({ messageId: item["messageId"] }));
    }
  } finally {
    signal.removeEventListener("abort", close);
    socket.destroy();
  }
}
