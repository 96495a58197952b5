/**
 * Counts and peeks at the Kafka topics of a queue, as a reader that belongs to no group and commits nothing.
 *
 * @module
 */

import type { Clock, Peeked, QueueSize } from "@bq/core/transport";
import type {
  IncomingRecord,
  KafkaClient,
  KafkaReader,
  PartitionOffset,
  RangeOptions,
} from "./client.ts";
import { connectionError, whenReady } from "./errors.ts";
import { foreignHeaders } from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { retryTopic, workTopicOf } from "./tiers/tiers.ts";

/**
 * Where the partitions of a topic end that hold something a group has not read.
 *
 * @param client A client.
 * @param groupId The group.
 * @param topic The topic.
 * @param queue The queue, for the message.
 * @param clock The clock.
 * @param options `skipLeaderless`: leaves out partitions without a leader.
 * @throws {ConnectionError} when that cannot be known.
 */
export async function unread(
  client: KafkaClient,
  groupId: string,
  topic: string,
  queue: string,
  clock: Clock,
  options: RangeOptions = {},
): Promise<ReadonlyMap<number, bigint>> {
  try {
    const ranges = await whenReady(clock, () => client.ranges(topic, options));
    const committed = await whenReady(clock, () => client.committed(groupId, topic));
    return new Map(
      ranges
        .filter(({ partition, low, high }) => largest(committed.get(partition), low) < high)
        .map(({ partition, high }) => [partition, high]),
    );
  } catch (error) {
    throw connectionError(`subscribe to '${queue}'`, error);
  }
}

/**
 * Counts a queue: the records behind what its group and the re-injectors' have committed.
 *
 * @param client A client.
 * @param options Groups and tiers.
 * @param topic The work topic.
 * @param inFlight Number of its unsettled deliveries.
 */
export async function sizeOf(
  client: KafkaClient,
  options: ResolvedOptions,
  topic: string,
  inFlight: number,
): Promise<QueueSize> {
  const { groupId, reinjectGroupId, tiersMs } = options;
  const tiers = tiersMs.map((_, index) => retryTopic(topic, index + 1));
  const there = await client.partitions([topic, ...tiers]);
  const waiting = there.has(topic) ? await lag(client, groupId, topic) : 0;
  let delayed = 0;
  for (const tier of tiers) {
    if (there.has(tier)) delayed += await lag(client, reinjectGroupId, tier);
  }
  return { ready: Math.max(0, waiting - inFlight), delayed, inFlight };
}

async function lag(client: KafkaClient, groupId: string, topic: string): Promise<number> {
  const [ranges, committed] = await Promise.all([
    client.ranges(topic),
    client.committed(groupId, topic),
  ]);
  let sum = 0n;
  for (const { partition, low, high } of ranges) {
    const from = largest(committed.get(partition), low);
    if (high > from) sum += high - from;
  }
  return Number(sum);
}

function largest(committed: bigint | undefined, low: bigint): bigint {
  return committed !== undefined && committed > low ? committed : low;
}

const EMPTY = new Uint8Array(0);

/** The parts that a peek works with. */
export interface PeekSetup {
  /** The client that knows where topics begin and end. */
  readonly client: KafkaClient;
  /** The reader of their records. */
  readonly reader: KafkaReader;
  /** Groups, tiers, sizes. */
  readonly options: Pick<
    ResolvedOptions,
    "groupId" | "reinjectGroupId" | "tiersMs" | "maxBytesPerPartition"
  >;
  /** Says whether this process works on a record. */
  inFlight(record: IncomingRecord): boolean;
}

/** A partition from where it is looked at, and its end. */
interface OffsetRange extends PartitionOffset {
  readonly end: bigint;
}

/**
 * The messages of a queue behind what its group has committed, then those on its tiers behind what the
 * re-injectors have: a partition after the other in turn, each in its order.
 *
 * @param setup Its options and collaborators.
 * @param topic A work topic, a tier's topic or a dead-letter topic.
 */
export async function* peekAt(setup: PeekSetup, topic: string): AsyncGenerator<Peeked, void> {
  const { client, options: { groupId, reinjectGroupId, tiersMs } } = setup;
  const isTier = tiersMs.length > 0 && workTopicOf(topic) !== null;
  const tiers = isTier ? [topic] : tiersMs.map((_, index) => retryTopic(topic, index + 1));
  const there = await client.partitions([topic, ...tiers]);
  if (!isTier && there.has(topic)) {
    for await (const record of inTurn(setup, await unreadRanges(client, groupId, topic))) {
      yield peekedOf(record, setup.inFlight(record) ? "inFlight" : "ready");
    }
  }
  for (const tier of tiers) {
    if (!there.has(tier)) continue;
    for await (const record of inTurn(setup, await unreadRanges(client, reinjectGroupId, tier))) {
      yield peekedOf(record, "delayed");
    }
  }
}

async function unreadRanges(
  client: KafkaClient,
  groupId: string,
  topic: string,
): Promise<OffsetRange[]> {
  const [ranges, committed] = await Promise.all([
    client.ranges(topic, { skipLeaderless: true }),
    client.committed(groupId, topic),
  ]);
  return [...ranges].sort((a, b) => a.partition - b.partition).map(({ partition, low, high }) => {
    const known = committed.get(partition) ?? low;
    return { topic, partition, offset: known > low ? known : low, end: high };
  });
}

/** One record of each partition after the other. */
async function* inTurn(
  setup: PeekSetup,
  all: readonly OffsetRange[],
): AsyncGenerator<IncomingRecord, void> {
  let open = all.map((range) => recordsOf(setup, range));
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
    const { records, next } = await reader.read(
      { topic, partition, offset: at },
      maxBytesPerPartition,
    );
    for (const record of records) if (record.offset < end) yield record;
    // Nothing of it can be read any more, or for now.
    if (next <= at) return;
    at = next;
  }
}

function peekedOf({ value, headers }: IncomingRecord, state: Peeked["state"]): Peeked {
  return { body: value ?? EMPTY, headers: foreignHeaders(headers), state };
}
