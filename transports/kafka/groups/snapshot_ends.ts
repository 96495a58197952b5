/**
 * Where a snapshot ends: it delivers only the records that were there when it began.
 *
 * @module
 */

import type { IncomingRecord } from "../client.ts";

/** The end of each partition for one snapshot. */
export class SnapshotEnds {
  readonly #ends: ReadonlyMap<number, bigint>;
  /** Partitions that another member has read to their end. */
  readonly #finished: Set<number> = new Set();

  /** @param ends Where each partition ends that has unread records. */
  constructor(ends: ReadonlyMap<number, bigint>) {
    this.#ends = ends;
  }

  /** True when the group had no unread record when the snapshot began. */
  get isEmpty(): boolean {
    return this.#ends.size === 0;
  }

  /** Returns true for a record that came after the snapshot began. */
  isLate({ partition, offset }: IncomingRecord): boolean {
    return offset >= (this.#ends.get(partition) ?? 0n);
  }

  /** Notes which partitions still have records that the group has not read. */
  noteUnread(unread: ReadonlyMap<number, bigint>): void {
    for (const partition of this.#ends.keys()) {
      if (!unread.has(partition)) this.#finished.add(partition);
    }
  }

  /** Returns true when a partition that is fetched up to `position` has nothing more to come. */
  isReached(partition: number, position: bigint | undefined): boolean {
    const end = this.#ends.get(partition);
    return end === undefined || this.#finished.has(partition) ||
      (position !== undefined && position >= end);
  }
}
