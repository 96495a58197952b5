/**
 * Reads the records that a Kafka group has not committed, without joining the group.
 *
 * @module
 */

import { type Clock, type Peeked, readCursor, withOriginal } from "@bq/core/transport";
import { type OffsetRange, rangesBehind } from "../groups/unread.ts";
import type { IncomingRecord, KafkaClient, KafkaReader } from "../client.ts";
import { whenReady } from "../errors.ts";
import { deliveryOf, firstHeader, HEADER, originalOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { retryTopic, workTopicOf } from "../tiers/choose_tier.ts";

/** The last offset that was read, for each partition. */
type Offsets = Map<number, bigint>;

/** Where a peek continues. */
export interface PeekPosition {
  /** 0 for the topic itself, else the number of a tier. */
  readonly stage: number;
  readonly read: Offsets;
}

/** The stage, then `_partition.offset` for each partition that was read. */
const CURSOR = /^(\d+)((?:_\d+\.\d+)+)$/;

/** Reads the option `after`. */
export function positionOf(queue: string, after: string | undefined): PeekPosition {
  const [stage = 0, offsets = ""] = after === undefined ? [] : readCursor(queue, after, CURSOR);
  const pairs = [...offsets.matchAll(/(\d+)\.(\d+)/g)];
  return {
    stage: Number(stage),
    read: new Map(pairs.map(([, partition, offset]) => [Number(partition), BigInt(offset!)])),
  };
}

/** The parts that a peek works with. */
export interface PeekSetup {
  /** The client that knows where topics begin and end. */
  readonly client: KafkaClient;
  /** The reader of their records. */
  readonly reader: KafkaReader;
  /** Groups, tiers, sizes. */
  readonly options: ResolvedOptions;
  /** Times the wait for a broker that is not ready. */
  readonly clock: Clock;
  /** Says whether this process works on a record. */
  inFlight(record: IncomingRecord): boolean;
}

/**
 * The messages of a queue behind what its group has committed, then those on its tiers behind what the
 * re-injectors have: a partition after the other in turn, each in its order.
 *
 * @param topic A work topic, a tier's topic or a dead-letter topic.
 */
export async function* peekAt(
  setup: PeekSetup,
  topic: string,
  from: PeekPosition,
): AsyncGenerator<Peeked, void> {
  const { client, options: { groupId, reinjectGroupId, tiersMs } } = setup;
  const isTier = tiersMs.length > 0 && workTopicOf(topic) !== null;
  const topics = [topic, ...isTier ? [] : tiersMs.map((_, index) => retryTopic(topic, index + 1))];
  const there = await whenReady(setup.clock, () => client.partitions(topics));
  for (const [stage, name] of topics.entries()) {
    if (stage < from.stage || !there.has(name)) continue;
    const delayed = isTier || stage > 0;
    const read: Offsets = new Map(stage === from.stage ? from.read : []);
    for await (const record of inTurn(setup, delayed ? reinjectGroupId : groupId, name, read)) {
      const { key, partition, offset, timestampMs } = record;
      const { body, headers, schemaVersion } = deliveryOf(name, record);
      const copyFor = firstHeader(record.headers, HEADER.copyFor);
      let cursor = String(stage);
      for (const [number, last] of read.set(partition, offset)) cursor += `_${number}.${last}`;
      yield withOriginal<Peeked>({
        body,
        headers,
        schemaVersion,
        state: delayed ? "delayed" : setup.inFlight(record) ? "inFlight" : "ready",
        key,
        id: `${name}:${partition}:${offset}`,
        cursor,
        ...(copyFor && { copyFor }),
        ...(timestampMs > 0 && { enqueuedAtMs: timestampMs }),
      }, originalOf(record));
    }
  }
}

/** One unread record of each partition after the other. */
async function* inTurn(
  setup: PeekSetup,
  groupId: string,
  topic: string,
  read: Offsets,
): AsyncGenerator<IncomingRecord, void> {
  const all = await whenReady(setup.clock, () => rangesToPeek(setup.client, groupId, topic));
  let open = all.map((range) => {
    const next = (read.get(range.partition) ?? -1n) + 1n;
    return recordsOf(setup, next > range.offset ? { ...range, offset: next } : range);
  });
  while (open.length > 0) {
    const still: typeof open = [];
    for (const records of open) {
      const { done, value } = await records.next();
      if (done || value === undefined) continue;
      yield value;
      still.push(records);
    }
    open = still;
  }
}

async function* recordsOf(
  { reader, options: { maxBytesPerPartition } }: PeekSetup,
  { topic, partition, offset, end }: OffsetRange,
): AsyncGenerator<IncomingRecord, void> {
  for (let at = offset; at < end;) {
    const from = { topic, partition, offset: at };
    const { records, next } = await reader.read(from, maxBytesPerPartition);
    for (const record of records) if (record.offset < end) yield record;
    // Nothing of it can be read any more, or for now.
    if (next <= at) return;
    at = next;
  }
}

/**
 * Reads the ends after the commits. Another operator writes a record again before it commits the old one, so a
 * peek then meets at least one of the two.
 */
async function rangesToPeek(
  client: KafkaClient,
  groupId: string,
  topic: string,
): Promise<OffsetRange[]> {
  const committed = await client.committed(groupId, topic);
  return rangesBehind(topic, await client.ranges(topic), committed);
}
