/**
 * Reads the backlog of a subscription with a reader of the WebSocket service. A reader has its own
 * position, so the subscription does not change.
 *
 * @module
 */

import { type Clock, type Peeked, settledWithin, withTimeout } from "@bq/core/transport";
import { bytesOf, type Frame, receivedOf } from "./clients/frames.ts";
import { Socket } from "./clients/socket.ts";
import { isBefore, type Position, positionsIn, readId, writeId } from "./ids.ts";
import { toPeeked } from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import type { Topic } from "./topics.ts";

/** Time-out of the handshake, in milliseconds. */
const OPEN_TIMEOUT_MS = 15_000;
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
}

/** Streams the messages that the subscription has not acknowledged. */
export async function* readBacklog(setup: ReadSetup): AsyncIterable<Peeked> {
  const { options, clock, stats } = setup;
  const cursor = Object.entries(stats.cursors).find(([name]) =>
    decodeURIComponent(name.replaceAll("+", " ")) === options.subscription
  )?.[1];
  const [last] = positionsIn(stats.lastConfirmedEntry);
  const [start] = positionsIn(cursor?.markDeletePosition);
  if (stats.numberOfEntries === 0 || last === undefined) return;
  if (start !== undefined && !isBefore(start, last)) return;
  const bounds = positionsIn(cursor?.individuallyDeletedMessages);
  for await (const frame of framesAfter(start, setup)) {
    const { position, batch } = readId(bytesOf(frame["messageId"]));
    const endsEntry = batch === undefined || batch.index + 1 === batch.size;
    // The bounds alternate: the start of an acknowledged range, its end, the next start.
    const acknowledged = bounds.findIndex((bound) => !isBefore(bound, position)) % 2 === 1;
    const ageMs = clock.now() - Date.parse(String(frame["publishTime"]));
    if (!acknowledged) yield toPeeked(receivedOf(frame), ageMs);
    if (endsEntry && !isBefore(position, last)) return;
  }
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
    OPEN_TIMEOUT_MS,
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
  try {
    for (;;) {
      if (arrived.length === 0) {
        await settledWithin(
          new Promise<void>((resolve) => wake = resolve),
          QUIET_TIMEOUT_MS,
          clock,
        );
      }
      const item = arrived.shift();
      if (item === undefined) return;
      if (item instanceof Error) throw item;
      yield item;
      // For a reader an acknowledgement is only flow control.
      socket.send(JSON.stringify({ messageId: item["messageId"] }));
    }
  } finally {
    signal.removeEventListener("abort", close);
    socket.destroy();
  }
}
