/**
 * Tracks where a _snapshot_ ends. A snapshot is a subscription with which a tool reads only the
 * records that existed when it subscribed.
 *
 * @module
 */

import { type Book, type Clock, raceAbort, type Waiters } from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import { toConnectionError, whenReady } from "../errors.ts";
import type { AssignmentCheck } from "./assignment_check.ts";
import type { ReceivedBatch } from "./partition_state.ts";
import type { ReceivedRecords } from "./received.ts";

/** How often an idle snapshot rereads the group's committed offsets. */
const POLL_INTERVAL_MS = 500;

/** What a snapshot needs from its `KafkaSource`. */
export interface SnapshotSource {
  readonly book: Book<ReceivedBatch>;
  readonly buffer: ReceivedRecords;
  readonly clock: Clock;
  readonly waiters: Waiters;
  readonly assignmentCheck: AssignmentCheck;
  isJoining(): boolean;
  fetchUnreadEndOffsets(): Promise<ReadonlyMap<number, bigint>>;
  createUnassignedError(): Error;
}

/** Waits for the records of one snapshot, and decides when no more will arrive. */
export class Snapshot {
  readonly #source: SnapshotSource;
  readonly #endOffsets: ReadonlyMap<number, bigint>;
  /** Partitions that the group has read to the end, perhaps through another member. */
  readonly #finishedPartitions: Set<number> = new Set();

  /** @param endOffsets The end offset of each partition that has unread records. */
  constructor(endOffsets: ReadonlyMap<number, bigint>, source: SnapshotSource) {
    this.#source = source;
    this.#endOffsets = endOffsets;
  }

  /** True if there are no unsettled deliveries, and each assigned partition is at its end. */
  get appearsDone(): boolean {
    const { book, buffer } = this.#source;
    if (this.#source.isJoining() || buffer.hasAvailable) return false;
    return book.handles().length === 0 &&
      buffer.partitions.every(({ partition, position }) => this.#isReached(partition, position));
  }

  /** Returns true if the record was written after the snapshot began. */
  isLate({ partition, offset }: IncomingRecord): boolean {
    return offset >= (this.#endOffsets.get(partition) ?? 0n);
  }

  /**
   * Waits for the next record. If another member has already read a partition to its end, no record
   * will arrive from it, so this also rereads the group's committed offsets.
   */
  async wait(ms: number): Promise<void> {
    const { book, buffer, waiters } = this.#source;
    await waiters.wait(Math.min(ms, POLL_INTERVAL_MS));
    if (buffer.hasAvailable || book.stopped.aborted) return;
    const unreadEnds = await this.#source.fetchUnreadEndOffsets();
    for (const partition of this.#endOffsets.keys()) {
      if (!unreadEnds.has(partition)) this.#finishedPartitions.add(partition);
    }
  }

  /**
   * Checks that the snapshot has really ended. Returns false during a rebalance, when it is not yet
   * known whether another member reads the snapshot's records, and while this member still expects
   * its partitions.
   *
   * @throws {ConnectionError} if the topic is assigned to no member.
   */
  async confirmEnd(): Promise<boolean> {
    if (this.#endOffsets.size === 0) return true;
    const { book, buffer, clock, assignmentCheck } = this.#source;
    const pendingCheck = whenReady(clock, () => assignmentCheck.unassignedTopics());
    const unassigned = await raceAbort(pendingCheck, book.stopped, () => []).catch((error) => {
      throw toConnectionError(`receive from '${book.queue}'`, error);
    });
    if (unassigned?.length) throw this.#source.createUnassignedError();
    if (unassigned === undefined) return false;
    const hasUnread = this.#finishedPartitions.size < this.#endOffsets.size;
    if (hasUnread && buffer.partitions.length === 0) {
      const expectsPartitions = assignmentCheck.expectsPartitions();
      if (await raceAbort(expectsPartitions, book.stopped, () => false)) return false;
    }
    // The member may have been given partitions during the checks.
    return this.appearsDone;
  }

  /** Returns true if a partition that is fetched up to `position` has no more snapshot records. */
  #isReached(partition: number, position: bigint | undefined): boolean {
    const end = this.#endOffsets.get(partition);
    return end === undefined || this.#finishedPartitions.has(partition) ||
      (position !== undefined && position >= end);
  }
}
