/**
 * Reads the backlog of a subscription with a reader of the WebSocket service. A reader has its own
 * position, so the subscription does not change.
 *
 * @module
 */

import {
  type Clock,
  type Peeked,
  settledWithin,
  toBase64Text,
  withTimeout,
} from "@bq/core/transport";
import { bytesOf, type Frame, receivedOf } from "./clients/frames.ts";
import { Socket } from "./clients/socket.ts";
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

type Position = readonly [ledger: bigint, entry: bigint];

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
    const { position, endsEntry } = readId(frame["messageId"]);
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

function positionsIn(text: string = ""): readonly Position[] {
  return Array.from(
    text.matchAll(/(-?[0-9]+):(-?[0-9]+)/g),
    ([, ledger, entry]) => [BigInt(ledger!), BigInt(entry!)],
  );
}

function isBefore(a: Position, b: Position): boolean {
  return a[0] < b[0] || (a[0] === b[0] && a[1] < b[1]);
}

/** A message id is a Protocol Buffers message in Base64. These are the tags of its integer fields. */
const LEDGER = 0x08n;
const ENTRY = 0x10n;
const BATCH_INDEX = 0x20n;
const BATCH_SIZE = 0x30n;

/** Reads an id. All messages of a batch share one entry; `endsEntry` is true for the last one. */
function readId(id: unknown): { readonly position: Position; readonly endsEntry: boolean } {
  const numbers: bigint[] = [];
  let [value, shift] = [0n, 0n];
  for (const byte of bytesOf(id)) {
    value |= BigInt(byte & 0x7f) << shift;
    shift += 7n;
    if (byte >= 0x80) continue;
    numbers.push(BigInt.asIntN(64, value));
    [value, shift] = [0n, 0n];
  }
  const field = (tag: bigint): bigint =>
    numbers.find((_, at) => at % 2 === 1 && numbers[at - 1] === tag) ?? 0n;
  return {
    position: [field(LEDGER), field(ENTRY)],
    endsEntry: field(BATCH_INDEX) + 1n >= field(BATCH_SIZE),
  };
}

function writeId([ledger, entry]: Position): string {
  const bytes: number[] = [];
  for (const number of [LEDGER, ledger, ENTRY, entry]) {
    let rest = BigInt.asUintN(64, number);
    for (; rest >= 0x80n; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80);
    bytes.push(Number(rest));
  }
  return toBase64Text(Uint8Array.from(bytes));
}
