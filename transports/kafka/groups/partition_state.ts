/**
 * The state that `ReceivedRecords` keeps for each partition that a consumer group member owns.
 *
 * A fetched record is first _waiting_, then _open_ (delivered and in flight), and finally _settled_
 * (finished, so that a commit may pass it). An open record can also be _rewound_ to wait again.
 * Some offsets _need no handling_, such as those of an aborted transaction. A _note_ is a commit's
 * metadata, which can list the settled records after the committed offset (see `commit_note.ts`).
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import type { IncomingRecord, TopicPartition } from "../client.ts";
import type { OffsetRange } from "./commit_note.ts";
import type { Tenure } from "./tenure.ts";

/** Consecutive in-flight records of one partition. A subscription's batches have one record. */
export interface ReceivedBatch {
  readonly partition: TopicPartition;
  /** Oldest first. Empty if the batch only stands for offsets that need no handling. */
  readonly records: readonly IncomingRecord[];
  /** True once the batch must not be committed, as when another member has its partition. */
  readonly lost: boolean;
  /** The delivery that a subscription has created for the batch's single record. */
  delivery?: Delivery | undefined;
}

/** A batch as `ReceivedRecords` stores it. Every delivered batch can be cast to this type. */
export interface BatchWithPartitionState extends ReceivedBatch {
  lost: boolean;
  readonly state: PartitionState;
  readonly records: IncomingRecord[];
}

export interface PartitionState extends TopicPartition {
  /** Only the topic and the partition number, without the rest of this state. */
  readonly id: TopicPartition;
  /**
   * The fetched records that wait to be delivered, newest first, so that `pop` takes the next one.
   * On V8, `shift` moves every element of an array as long as a compressed fetch.
   */
  waiting: IncomingRecord[];
  /** The next offset to fetch. Undefined until the first fetch returns. */
  position: bigint | undefined;
  /** The offset last offered for a commit, so that skipped offsets are not reported twice. */
  settled: bigint | undefined;
  /** The batches in flight, in the order of their delivery. */
  readonly open: BatchWithPartitionState[];
  /** The total size of the values in `open`, counting only the first record of each batch. */
  openBytes: number;
  progress: Progress;
  /** Counts worker crashes on this partition through notes. Undefined if notes are not used. */
  tenure: Tenure | undefined;
  /** False from a rejoin until the next fetch returns, because that fetch may repeat records. */
  hasFetchedSinceJoin: boolean;
  /** True from an out-of-range fetch until the next record arrives, even across joins. */
  outOfRange: boolean;
  /** Fetching pauses while more records than this are waiting. Used only with read-ahead. */
  resumeThreshold: number;
  /** Exists while fetching is paused. Resolving it resumes the fetches. */
  fetchPause: PromiseWithResolvers<void> | undefined;
}

/** How far a partition's background commits have come. It is reset when the partition is lost. */
export interface Progress {
  /** The delivered offsets that the committed offset has not yet passed, in ascending order. */
  readonly uncommitted: bigint[];
  /** The highest settled offset, or -1 if nothing is settled yet. */
  highest: bigint;
  /**
   * The last committed offset. Before the first commit it is `undefined`, and becomes -1 once
   * something is settled or skipped, so that a commit at any offset then counts as an advance.
   */
  committed: bigint | undefined;
  settledCount: number;
  /** How many of the settled records are covered by the last commit's offset or by its note. */
  savedCount: number;
}

/**
 * Returns the offset that can be committed: the lowest that is waiting or open. If there is none,
 * it returns the fetch position, which is also past any trailing offsets that need no handling.
 */
export function lowestUnsettled({ waiting, open, position }: PartitionState): bigint | undefined {
  let lowest = waiting.at(-1)?.offset ?? position;
  for (const { records } of open) if (records[0]!.offset < lowest!) lowest = records[0]!.offset;
  return lowest;
}

/**
 * Returns the settled ranges from `offset` on, which a commit at `offset` does not cover.
 * A range may span offsets that were never delivered because they need no handling.
 */
export function settledRangesFrom(
  { waiting, open, progress }: PartitionState,
  offset: bigint,
): OffsetRange[] {
  if (progress.highest < offset) return [];
  const unsettledOffsets = new Set(open.map(({ records }) => records[0]!.offset));
  const lastAhead = waiting.findLastIndex((record) => record.offset > progress.highest);
  for (const record of waiting.slice(lastAhead + 1)) unsettledOffsets.add(record.offset);
  const ranges: [bigint, bigint][] = [];
  let range: [bigint, bigint] | undefined;
  for (const deliveredOffset of progress.uncommitted) {
    if (deliveredOffset > progress.highest) break;
    if (deliveredOffset < offset || unsettledOffsets.has(deliveredOffset)) range = undefined;
    else if (range === undefined) {
      range = [deliveredOffset, deliveredOffset + 1n];
      ranges.push(range);
    } else range[1] = deliveredOffset + 1n;
  }
  return ranges;
}

/** Counts the settled records from `offset` on, where `offset` is the lowest unsettled offset. */
export function countSettledFrom(
  { waiting, open, progress }: PartitionState,
  offset: bigint,
): number {
  if (progress.highest < offset) return 0;
  // A delivered record is settled unless it is still open or was rewound.
  const rewound = waiting.slice(waiting.findLastIndex((record) => isNew(progress, record)) + 1);
  return progress.uncommitted.filter((other) => other >= offset).length - open.length -
    rewound.length;
}

/** Returns true if a waiting record has never been delivered, and false if it was rewound. */
export function isNew({ uncommitted }: Progress, { offset }: IncomingRecord): boolean {
  return uncommitted.length === 0 || offset > uncommitted[uncommitted.length - 1]!;
}

/** Removes a batch from its partition's `open` list. Returns false if it was not in flight. */
export function removeOpen(received: ReceivedBatch): boolean {
  const { state, records } = received as BatchWithPartitionState;
  const { open } = state;
  const index = open.indexOf(received as BatchWithPartitionState);
  if (index === 0) open.shift();
  else if (index > 0) open.splice(index, 1);
  if (index >= 0) state.openBytes -= records[0]!.value?.length ?? 0;
  return index >= 0;
}

export function newProgress(): Progress {
  return { uncommitted: [], highest: -1n, committed: undefined, settledCount: 0, savedCount: 0 };
}

export function newState(topic: string, partition: number): PartitionState {
  return {
    topic,
    partition,
    id: { topic, partition },
    waiting: [],
    position: undefined,
    settled: undefined,
    hasFetchedSinceJoin: true,
    outOfRange: false,
    open: [],
    openBytes: 0,
    progress: newProgress(),
    tenure: undefined,
    resumeThreshold: 0,
    fetchPause: undefined,
  };
}
