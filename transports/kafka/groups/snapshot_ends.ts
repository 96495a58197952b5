/**
 * Tracks where a _snapshot_ ends. A snapshot is a subscription with which a tool reads only the
 * records that existed when it subscribed.
 *
 * @module
 */

import type { IncomingRecord } from "../client.ts";

/** The end offset of each partition at the start of one snapshot. */
export class SnapshotEnds {
  readonly #endOffsets: ReadonlyMap<number, bigint>;
  /** Partitions that the group has read to the end, perhaps through another member. */
  readonly #finishedPartitions: Set<number> = new Set();

  /** @param endOffsets The end offset of each partition that has unread records. */
  constructor(endOffsets: ReadonlyMap<number, bigint>) {
    this.#endOffsets = endOffsets;
  }

  /** True if the group had no unread records when the snapshot began. */
  get isEmpty(): boolean {
    return this.#endOffsets.size === 0;
  }

  /** True until `noteUnread` has marked every partition as finished. */
  get hasUnread(): boolean {
    return this.#finishedPartitions.size < this.#endOffsets.size;
  }

  /** Returns true if the record was written after the snapshot began. */
  isLate({ partition, offset }: IncomingRecord): boolean {
    return offset >= (this.#endOffsets.get(partition) ?? 0n);
  }

  /** Marks as finished every partition that is missing from `unreadEnds`. */
  noteUnread(unreadEnds: ReadonlyMap<number, bigint>): void {
    for (const partition of this.#endOffsets.keys()) {
      if (!unreadEnds.has(partition)) this.#finishedPartitions.add(partition);
    }
  }

  /** Returns true if a partition that is fetched up to `position` has no more snapshot records. */
  isReached(partition: number, position: bigint | undefined): boolean {
    const end = this.#endOffsets.get(partition);
    return end === undefined || this.#finishedPartitions.has(partition) ||
      (position !== undefined && position >= end);
  }
}
