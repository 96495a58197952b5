/**
 * Implements `peek`: reads the records that a group has not committed, without joining the group.
 *
 * A peek runs in _stages_: first the queue's own topic, then each _retry tier_, a topic in which
 * delayed records wait until a re-injector moves them back. Every message comes with a cursor, from
 * which a later peek can continue.
 *
 * Under a read quota (`consumer_byte_rate`), a peek waits for the broker, and so do exports and
 * searches. `bq.peek()` gives up after 30 s, before `THROTTLE_TIMEOUT_MS`. `stats` skips a
 * throttled partition instead, so its age of the oldest message may be null or too low.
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
import { type OffsetRange, uncommittedRanges } from "../groups/unread.ts";
import type {
  IncomingRecord,
  KafkaClient,
  KafkaReader,
  PartitionOffset,
  ReadRecords,
} from "../client.ts";
import { whenReady } from "../errors.ts";
import { deliveryOf, firstHeader, HEADER, originalOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { retryTopic, workTopicOf } from "../tiers/choose_tier.ts";

/** The pause before a fetch is repeated that the broker has throttled. */
const THROTTLE_POLL_MS = 250;
/** How long the broker may throttle one fetch before the peek fails. */
const THROTTLE_TIMEOUT_MS = 60_000;

/** The last offset that was read, for each partition. */
type OffsetsByPartition = Map<number, bigint>;

/** Where a peek continues. */
export interface PeekPosition {
  /** 0 for the queue's own topic, otherwise the number of a tier. */
  readonly stage: number;
  /** The last offset that was read from each partition of that stage's topic. */
  readonly lastOffsets: OffsetsByPartition;
}

/** The stage, then `_<partition>.<offset>` for each partition that was read: `0_0.41_2.7`. */
const CURSOR = /^(\d+)((?:_\d+\.\d+)+)$/;

/** Parses the cursor in the option `after`. Without a cursor, returns the start position. */
export function parseCursor(queue: string, after: string | undefined): PeekPosition {
  const [stage = 0, offsets = ""] = after === undefined ? [] : readCursor(queue, after, CURSOR);
  const pairs = [...offsets.matchAll(/(\d+)\.(\d+)/g)];
  return {
    stage: Number(stage),
    lastOffsets: new Map(
      pairs.map(([, partition, offset]) => [Number(partition), BigInt(offset!)]),
    ),
  };
}

export interface PeekSetup {
  readonly client: KafkaClient;
  readonly reader: KafkaReader;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  /** Aborted when the transport closes. */
  readonly closed: AbortSignal;
  /** If true, a partition ends at its first throttled fetch, and a failed fetch is not repeated. */
  readonly skipThrottled: boolean;
  /** Returns true if this transport has received the record and not yet settled it. */
  inFlight(record: IncomingRecord): boolean;
}

/**
 * Yields the messages that the workers' group has not committed on `firstTopic`, then the messages
 * that the re-injectors' group has not committed on its tiers.
 *
 * @param firstTopic A queue's own topic, a tier or a dead-letter topic.
 */
export async function* peekAt(
  setup: PeekSetup,
  firstTopic: string,
  start: PeekPosition,
): AsyncGenerator<Peeked, void> {
  const { client, options: { groupId, reinjectGroupId, tiersMs } } = setup;
  const isTier = tiersMs.length > 0 && workTopicOf(firstTopic) !== null;
  const topics = [
    firstTopic,
    ...isTier ? [] : tiersMs.map((_, i) => retryTopic(firstTopic, i + 1)),
  ];
  const partitionCounts = await whenReady(setup.clock, () => client.partitions(topics));
  for (const [stage, topic] of topics.entries()) {
    if (stage < start.stage || !partitionCounts.has(topic)) continue;
    const isDelayed = isTier || stage > 0;
    const lastOffsets: OffsetsByPartition = new Map(stage === start.stage ? start.lastOffsets : []);
    for await (
      const record of interleave(setup, isDelayed ? reinjectGroupId : groupId, topic, lastOffsets)
    ) {
      const { key, partition, offset, timestampMs } = record;
      const { body, headers, schemaVersion } = deliveryOf(topic, record);
      // A retry's header names the one consumer group that should handle it.
      const copyFor = firstHeader(record.headers, HEADER.copyFor);
      lastOffsets.set(partition, offset);
      let cursor = String(stage);
      for (const [partitionId, lastOffset] of lastOffsets) {
        cursor += `_${partitionId}.${lastOffset}`;
      }
      yield withOriginal<Peeked>({
        body,
        headers,
        schemaVersion,
        state: isDelayed ? "delayed" : setup.inFlight(record) ? "inFlight" : "ready",
        key,
        id: `${topic}:${partition}:${offset}`,
        cursor,
        ...(copyFor && { copyFor }),
        ...(timestampMs > 0 && { enqueuedAtMs: timestampMs }),
      }, originalOf(record));
    }
  }
}

/**
 * Yields the uncommitted records after `lastOffsets`, taking one from each partition in turn. Each
 * partition's records stay in order.
 */
async function* interleave(
  setup: PeekSetup,
  groupId: string,
  topic: string,
  lastOffsets: OffsetsByPartition,
): AsyncGenerator<IncomingRecord, void> {
  const ranges = await whenReady(setup.clock, () => rangesToPeek(setup.client, groupId, topic));
  let iterators = ranges.map((range) => {
    const resumeAt = (lastOffsets.get(range.partition) ?? -1n) + 1n;
    return readRange(setup, resumeAt > range.offset ? { ...range, offset: resumeAt } : range);
  });
  while (iterators.length > 0) {
    const unfinished: typeof iterators = [];
    for (const iterator of iterators) {
      const { done, value } = await iterator.next();
      if (done || value === undefined) continue;
      yield value;
      unfinished.push(iterator);
    }
    iterators = unfinished;
  }
}

async function* readRange(
  setup: PeekSetup,
  { topic, partition, offset, end }: OffsetRange,
): AsyncGenerator<IncomingRecord, void> {
  for (let position = offset; position < end;) {
    const from = { topic, partition, offset: position };
    const { records, next: nextOffset } = await fetchRecords(setup, from);
    for (const record of records) if (record.offset < end) yield record;
    // No progress: the rest of the range is gone, or cannot be read at the moment.
    if (nextOffset <= position) return;
    position = nextOffset;
  }
}

/**
 * Fetches from a partition. It repeats the fetch while the partition changes its leader, and while
 * a read quota withholds its records.
 */
async function fetchRecords(setup: PeekSetup, from: PartitionOffset): Promise<ReadRecords> {
  const { reader, clock, closed, skipThrottled, options: { maxBytesPerPartition } } = setup;
  const read = (signal: AbortSignal): Promise<ReadRecords> =>
    whenReady(clock, () => reader.read(from, maxBytesPerPartition), {
      signal,
      ...(skipThrottled && { timeoutMs: 0 }),
    });
  const firstResult = await read(closed);
  if (!firstResult.throttled || skipThrottled) return firstResult;

  const repeatFetch = async (signal: AbortSignal): Promise<ReadRecords> => {
    for (;;) {
      await sleep(clock, THROTTLE_POLL_MS, signal);
      if (signal.aborted) throw createError();
      const result = await read(signal);
      if (!result.throttled) return result;
    }
  };
  const createError = (): Error => {
    if (closed.aborted) return new Error("the transport is closed");
    return new Error(
      `the broker has throttled reads of '${from.topic}' for ${THROTTLE_TIMEOUT_MS} ms; ` +
        "raise the client's read quota ('consumer_byte_rate'), or try again later",
    );
  };
  return await withTimeout(THROTTLE_TIMEOUT_MS, clock, closed, repeatFetch, createError);
}

/**
 * Returns each partition's uncommitted range. Another operator may be rewriting a record, by
 * appending a copy and then committing past the original. The commits are read before the end
 * offsets, so that the range contains at least one of the two records.
 */
async function rangesToPeek(
  client: KafkaClient,
  groupId: string,
  topic: string,
): Promise<OffsetRange[]> {
  const committed = await client.committed(groupId, topic);
  return uncommittedRanges(topic, await client.ranges(topic), committed);
}
