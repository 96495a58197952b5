/**
 * Finds the records that a consumer group has not read, without joining the group. It compares the
 * group's committed offsets with each partition's offset range.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { KafkaClient, PartitionOffset, PartitionRange, RangeOptions } from "../client.ts";
import { toConnectionError, whenReady } from "../errors.ts";

/**
 * Returns the end offset of each partition in which the group has unread records.
 *
 * @param queue The queue's name, used only in the error message.
 * @throws {ConnectionError} if the offsets cannot be read.
 */
export async function fetchUnreadEnds(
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
    throw toConnectionError(`subscribe to '${queue}'`, error);
  }
}

/** Returns the group's lag on a topic: the number of uncommitted offsets in all partitions. */
export async function lag(client: KafkaClient, groupId: string, topic: string): Promise<number> {
  const ranges = await unreadRanges(client, groupId, topic);
  return Number(ranges.reduce((sum, { offset, end }) => sum + end - offset, 0n));
}

/** A partition's offsets from `offset` up to, but not including, `end`. */
export interface OffsetRange extends PartitionOffset {
  readonly end: bigint;
}

/** Returns the range that the group has not committed, for each partition that has one. */
export async function unreadRanges(
  client: KafkaClient,
  groupId: string,
  topic: string,
  options: RangeOptions = {},
): Promise<OffsetRange[]> {
  const ranges = await client.ranges(topic, options);
  return uncommittedRanges(topic, ranges, await client.committed(groupId, topic));
}

/**
 * Returns each partition's range from its commit to its end, leaving out empty ranges. A range
 * starts at `low`, the oldest offset, if the commit is missing or its records were deleted.
 */
export function uncommittedRanges(
  topic: string,
  ranges: readonly PartitionRange[],
  committed: ReadonlyMap<number, bigint>,
): OffsetRange[] {
  return ranges.map(({ partition, low, high }) => {
    const committedOffset = committed.get(partition) ?? low;
    return { topic, partition, offset: committedOffset > low ? committedOffset : low, end: high };
  }).filter(({ offset, end }) => offset < end).sort((a, b) => a.partition - b.partition);
}
