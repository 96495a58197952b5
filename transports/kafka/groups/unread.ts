/**
 * Finds the records that a group has not read, without joining it.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { KafkaClient, PartitionOffset, PartitionRange, RangeOptions } from "../client.ts";
import { connectionError, whenReady } from "../errors.ts";

/**
 * Where the partitions of a topic end that hold something a group has not read.
 *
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
    const ranges = await whenReady(clock, () => unreadRanges(client, groupId, topic, options));
    return new Map(ranges.map(({ partition, end }) => [partition, end]));
  } catch (error) {
    throw connectionError(`subscribe to '${queue}'`, error);
  }
}

export async function lag(client: KafkaClient, groupId: string, topic: string): Promise<number> {
  const ranges = await unreadRanges(client, groupId, topic);
  return Number(ranges.reduce((sum, { offset, end }) => sum + end - offset, 0n));
}

/** A partition from where it is looked at, and its end. */
export interface OffsetRange extends PartitionOffset {
  readonly end: bigint;
}

/** The records that a group has not committed, for each partition that has some. */
export async function unreadRanges(
  client: KafkaClient,
  groupId: string,
  topic: string,
  options: RangeOptions = {},
): Promise<OffsetRange[]> {
  const ranges = await client.ranges(topic, options);
  return rangesBehind(topic, ranges, await client.committed(groupId, topic));
}

/** The part of each partition behind its commit, where there is one. */
export function rangesBehind(
  topic: string,
  ranges: readonly PartitionRange[],
  committed: ReadonlyMap<number, bigint>,
): OffsetRange[] {
  return ranges.map(({ partition, low, high }) => {
    const known = committed.get(partition) ?? low;
    return { topic, partition, offset: known > low ? known : low, end: high };
  }).filter(({ offset, end }) => offset < end).sort((a, b) => a.partition - b.partition);
}
