/**
 * What a member knows of one partition: the records that wait, those in flight, and how far it is committed.
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import type { IncomingRecord, TopicPartition } from "../client.ts";
import type { OffsetRange } from "./commit_note.ts";
import type { Tenure } from "./tenure.ts";

/** Records of one partition in flight; they are next to each other. */
export interface ReceivedBatch {
  /** Where they came from. */
  readonly partition: TopicPartition;
  /** The records, oldest first; none where there is nothing but what is passed over. */
  readonly records: readonly IncomingRecord[];
  /** True when the partition belongs to another member. */
  readonly lost: boolean;
  /** The delivery that a subscription has made of its one record. */
  delivery?: Delivery | undefined;
}

/** The same, with its partition. */
export interface BatchWithPartitionState extends ReceivedBatch {
  lost: boolean;
  readonly state: PartitionState;
  readonly records: IncomingRecord[];
}

/** One partition. */
export interface PartitionState extends TopicPartition {
  /** Its topic and number alone. */
  readonly place: TopicPartition;
  /** Records that wait for a handler. */
  readonly waiting: IncomingRecord[];
  /** Where the partition goes on behind them. */
  position: bigint | undefined;
  /** Where it goes on behind what was settled last. */
  settled: bigint | undefined;
  /** The records in flight. */
  readonly open: BatchWithPartitionState[];
  /** The bytes of the first value of each of them. */
  openBytes: number;
  progress: Progress;
  /** Absent where commits carry no notes. */
  tenure: Tenure | undefined;
  /** True when what came last reached where the partition goes on; not yet when that is from before a join. */
  caughtUp: boolean;
  /** True from a fetch that was out of range until the next record, also across joins. */
  outOfRange: boolean;
  /** Number of waiting records at which the partition is paused. */
  limit: number;
  room: PromiseWithResolvers<void> | undefined;
}

/** The way of a partition's records to a commit in the background. A partition that is lost gets a new one. */
export interface Progress {
  /** The offsets that were delivered and that no commit covers, rising. */
  readonly uncommitted: bigint[];
  /** The highest offset that is settled; -1 before the first. */
  highest: bigint;
  /** The last commit; -1 before the first, and undefined while nothing is settled or passed over. */
  committed: bigint | undefined;
  /** The number of records that were settled, and of those that the last commit or its note covers. */
  settledCount: number;
  savedCount: number;
}

/** Where a partition can be committed. Behind its last record, this is also behind what needs no handling. */
export function lowestUnsettled({ waiting, open, position }: PartitionState): bigint | undefined {
  let lowest = waiting[0]?.offset ?? position;
  for (const { records } of open) if (records[0]!.offset < lowest!) lowest = records[0]!.offset;
  return lowest;
}

/** The delivered offsets behind `offset` that are settled. A range also covers what needs no handling. */
export function settledBehind(
  { waiting, open, progress }: PartitionState,
  offset: bigint,
): OffsetRange[] {
  if (progress.highest < offset) return [];
  const unsettled = new Set(open.map(({ records }) => records[0]!.offset));
  for (const record of waiting) {
    if (record.offset > progress.highest) break;
    unsettled.add(record.offset);
  }
  const ranges: [bigint, bigint][] = [];
  let current: [bigint, bigint] | undefined;
  for (const at of progress.uncommitted) {
    if (at > progress.highest) break;
    if (at < offset || unsettled.has(at)) current = undefined;
    else if (current === undefined) ranges.push(current = [at, at + 1n]);
    else current[1] = at + 1n;
  }
  return ranges;
}

/** The number of settled records behind `offset`. */
export function countSettledBehind(
  { waiting, open, progress }: PartitionState,
  offset: bigint,
): number {
  if (progress.highest < offset) return 0;
  const rewound = waiting.filter((record) => !isNew(progress, record));
  return progress.uncommitted.filter((at) => at >= offset).length - open.length - rewound.length;
}

/** Returns false for a record that was delivered before, and went back to its place. */
export function isNew({ uncommitted }: Progress, { offset }: IncomingRecord): boolean {
  return uncommitted.length === 0 || offset > uncommitted[uncommitted.length - 1]!;
}

/** Takes records out of flight. Returns false when they were not. */
export function removeOpen(received: ReceivedBatch): boolean {
  const { state, records } = received as BatchWithPartitionState;
  const { open } = state;
  const at = open.indexOf(received as BatchWithPartitionState);
  if (at === 0) open.shift();
  else if (at > 0) open.splice(at, 1);
  if (at >= 0) state.openBytes -= records[0]!.value?.length ?? 0;
  return at >= 0;
}

/** The progress of a partition of which nothing was delivered. */
export function newProgress(): Progress {
  return { uncommitted: [], highest: -1n, committed: undefined, settledCount: 0, savedCount: 0 };
}

/** A partition that is new to its member. */
export function newState(topic: string, partition: number): PartitionState {
  const waiting: IncomingRecord[] = [];
  return {
    topic,
    partition,
    place: { topic, partition },
    waiting,
    position: undefined,
    settled: undefined,
    caughtUp: true,
    outOfRange: false,
    open: [],
    openBytes: 0,
    progress: newProgress(),
    tenure: undefined,
    limit: 0,
    room: undefined,
  };
}
