/**
 * Buffers the records that a consumer group member has fetched, decides which to deliver next, and
 * works out what can be committed. It does no I/O: `Membership` feeds it the consumer's events, and
 * a subscription or the retry re-injector takes records from it and sends the commits.
 *
 * A record is first _waiting_ (after `addRecords`), then _open_ or in flight (after `next` or `take`),
 * and then either _settled_ (`done`) or waiting again (`rewind`). Each partition delivers its
 * records in order, by default one at a time. Records are _lost_ if this member can no longer
 * commit them, as when a rebalance gives their partition to another member.
 *
 * Kafka stores one offset per partition, and the next owner resumes there. So no commit passes an
 * unsettled record, and nothing is committed for a lost partition. A worker sends `dueCommits` in
 * the background. The _commit window_ limits how many records it delivers beyond its last commit.
 *
 * Kafka does not count crashes, so a worker's commit metadata holds a _note_ that names it as the
 * partition's _holder_. The next owner _inherits_ the note, from which its `Tenure` identifies
 * _suspects_: records that may have caused crashes. A crash before the note is committed leaves
 * no trace, so a record may have to wait for that commit. Contract: K11, K14, K61.
 *
 * @module
 */

import { keyOf } from "../records/partitions.ts";
import type {
  IncomingRecord,
  PartitionCommit,
  PartitionOffset,
  TopicPartition,
} from "../client.ts";
import { readNote, writeNote } from "./commit_note.ts";
import {
  type BatchWithPartitionState,
  countSettledFrom,
  isNew,
  lowestUnsettled,
  newProgress,
  newState,
  type PartitionState,
  type ReceivedBatch,
  removeOpen,
  settledRangesFrom,
} from "./partition_state.ts";
import { Tenure } from "./tenure.ts";

/**
 * For one commit window after two crashes close together, each record waits for a note that covers
 * it. If a partition may have several records in flight, one note covers up to this many.
 */
const RECORDS_NOTED_PER_COMMIT = 16;

/** A commit that would change the stored offset or note. Its sender must report the outcome. */
export interface DueCommit {
  /** The partition, its lowest unsettled offset, and the note. */
  readonly commit: PartitionCommit;
  /** False if the commit covers no further records, and only updates the holder's note. */
  readonly advances: boolean;
  /** Call when the request is sent. */
  sent(): void;
  /** Call when the broker has accepted the commit. */
  succeeded(): void;
  /** Call when the commit has failed and will not be retried. */
  abandoned(): void;
}

/** Reads and commits notes on behalf of the buffer. `NoteKeeper` implements it. */
export interface NoteKeeping {
  /** The id by which this process names itself in its notes. */
  readonly holder: string;
  /** The longest note that the broker accepts. 0 means that no notes can be written. */
  readonly maxLength: number;
  /** Asks for the notes of new partitions to be read and passed to `ReceivedRecords.inherit`. */
  readNotes(): void;
  /** Asks for a commit, because a record cannot be delivered until a note covers it. */
  commitNote(): void;
}

/** The settings for background commits, including how far deliveries may run ahead of them. */
export interface CommitWindow {
  /** Maximum number of records per partition that are delivered but not yet committed. */
  readonly size: number;
  /** Whether a partition may have several records in flight. */
  readonly parallel: boolean;
  /** The worker's `maxAttempts`. If it is low, records become suspects after fewer crashes. */
  readonly maxAttempts?: number | undefined;
  /** Absent if the Kafka client cannot read commit metadata. */
  readonly notes?: NoteKeeping | undefined;
  /** Called if settled records were dropped without a commit, so the group will repeat them. */
  droppedUncommitted(partition: TopicPartition, count: number): void;
}

export interface ReceivedRecordsEvents {
  /** Called when a partition may have a record to deliver. */
  available(): void;
  /** Called when in-flight records can no longer be committed. Their `lost` flag is already set. */
  lost(cause: Error): void;
  /** Called when `offset` can be committed because nothing below it is left to handle. */
  skippedOffsets(emptyBatch: ReceivedBatch, offset: bigint): void;
  /** Called with a warning when a log has lost records, or its topic was deleted and recreated. */
  warnOfTopicChange?(message: string): void;
}

/** The partitions that one member owns, with their uncommitted records. */
export class ReceivedRecords {
  readonly #events: ReceivedRecordsEvents;
  readonly #readsAhead: boolean;
  readonly #commitWindow: CommitWindow | undefined;
  readonly #partitions: Map<string, PartitionState> = new Map();
  /** The values of `#partitions`. `next` visits them round-robin, so that none is starved. */
  #rotation: readonly PartitionState[] = [];
  /** The index in `#rotation` that `next` visited last. */
  #cursor = -1;
  #memberId: string | undefined;
  #nextJoin: PromiseWithResolvers<void> = Promise.withResolvers();
  #isStopped = false;
  /** True from `resignAsHolder` until the next join. */
  #hasResigned = false;
  /** False once no partition has a suspect left, which saves `next` the search. */
  #mayHaveSuspects = false;

  /**
   * @param readsAhead Whether to keep fetching from a partition while it has a record in flight.
   * @param window Set if the owner commits in the background.
   */
  constructor(events: ReceivedRecordsEvents, readsAhead: boolean, window?: CommitWindow) {
    this.#commitWindow = window;
    this.#events = events;
    this.#readsAhead = readsAhead;
  }

  /** Resolves when the next join completes, or when `dropPartitions` is called. */
  get joined(): Promise<void> {
    return this.#nextJoin.promise;
  }

  get partitions(): readonly PartitionState[] {
    return this.#rotation;
  }

  /** The number of batches in flight. Each of a subscription's batches is one record. */
  get inFlight(): number {
    return this.#rotation.reduce((sum, { open }) => sum + open.length, 0);
  }

  /** Estimates how many records fit in `bytes`, from the average size of the records in flight. */
  recordsFittingIn(bytes: number): number {
    const openBytes = this.#rotation.reduce((sum, state) => sum + state.openBytes, 0);
    return Math.floor(bytes * this.inFlight / Math.max(1, openBytes));
  }

  isInFlight({ topic, partition, offset }: PartitionOffset): boolean {
    const open = this.#partitions.get(keyOf({ topic, partition }))?.open ?? [];
    return open.some(({ records }) => records.some((record) => record.offset === offset));
  }

  /**
   * Applies the assignment of a join. A partition that the member already owned keeps its records,
   * and the records of a partition that went to another member are lost.
   *
   * @returns The offsets at which to resume fetching the partitions that were kept.
   */
  assigned(memberId: string, partitions: readonly TopicPartition[]): readonly PartitionOffset[] {
    const oldStates = new Map(this.#partitions);
    // A member with a new id has been out of the group, and other members may have continued from
    // its last commit in the meantime. So it keeps nothing.
    const isSameMember = this.#memberId === memberId;
    this.#memberId = memberId;
    this.#partitions.clear();
    this.#hasResigned = false;
    const { notes, maxAttempts } = this.#commitWindow ?? {};
    const resumeAt: PartitionOffset[] = [];
    for (const { topic, partition } of partitions) {
      const key = keyOf({ topic, partition });
      const kept = isSameMember ? oldStates.get(key) : undefined;
      this.#partitions.set(
        key,
        kept ?? { ...newState(topic, partition), tenure: notes && new Tenure(maxAttempts) },
      );
      if (kept === undefined) continue;
      oldStates.delete(key);
      // A fetch from before the join may still return records that are already buffered.
      kept.hasFetchedSinceJoin = false;
      if (kept.position !== undefined) resumeAt.push({ topic, partition, offset: kept.position });
    }
    this.#rotation = [...this.#partitions.values()];
    this.#dropRecords(oldStates.values(), "it was assigned to another member of the group");
    this.#resolveNextJoin();
    if (this.withUnreadNotes.length > 0) notes?.readNotes();
    return resumeAt;
  }

  /** The partitions whose inherited note has not been read yet. */
  get withUnreadNotes(): readonly PartitionState[] {
    return this.#rotation.filter(({ tenure }) => tenure?.isRead === false);
  }

  /**
   * Applies the notes in `commits` to `states`, the partitions that were `readNotes` when the read
   * began. A partition that was assigned later needs a fresh read, so it is left alone.
   */
  inherit(states: readonly PartitionState[], commits: readonly PartitionCommit[]): void {
    const { size, notes } = this.#commitWindow!;
    for (const state of this.withUnreadNotes.filter((candidate) => states.includes(candidate))) {
      const tenure = state.tenure!;
      const { offset = 0n, metadata = "" } = commits.find((commit) =>
        keyOf(commit) === keyOf(state)
      ) ?? {};
      const note = readNote(offset, metadata);
      tenure.isRead = true;
      if (note !== undefined) tenure.inherit(offset, note, notes!.holder, size);
      this.#mayHaveSuspects ||= tenure.hasSuspectsFrom(offset);
      // Drop the already fetched records that the note lists as settled.
      state.waiting = tenure.unsettled(state.waiting.toReversed()).toReversed();
      this.#resumePartition(state);
    }
  }

  /**
   * Call this before a clean handover. It makes the next commit remove this worker's name from the
   * notes, because the next owner would otherwise assume a crash. If notes are in use, nothing is
   * delivered until the next join.
   */
  resignAsHolder(): void {
    this.#hasResigned = true;
    for (const { tenure } of this.#rotation) tenure?.release();
  }

  /** Lets records proceed without their note, so that failing commits do not block them. */
  allowUnnoted(): void {
    for (const { tenure } of this.#rotation) tenure?.allow();
    this.#events.available();
  }

  /**
   * Records that a fetch asked for an offset outside the log. If lower offsets arrive next, they
   * are new records rather than duplicates from before a join.
   */
  outOfRange(partition: TopicPartition): void {
    const state = this.#partitions.get(keyOf(partition));
    if (state !== undefined) state.outOfRange = true;
  }

  /** Resumes a partition at a new offset after its log has changed. The offset gets committed. */
  moveTo(target: PartitionOffset): void {
    const state = this.#partitions.get(keyOf(target));
    if (state === undefined) return;
    if (target.offset < (state.position ?? 0n)) this.#forgetLog(state, target.offset);
    void this.addRecords(target, [], target.offset);
  }

  /** Adds fetched records. If it returns a promise, pause the partition until that resolves. */
  addRecords(
    partition: TopicPartition,
    records: readonly IncomingRecord[],
    nextOffset: bigint,
  ): Promise<void> | undefined {
    const state = this.#partitions.get(keyOf(partition));
    if (state === undefined || this.#isStopped) return undefined;
    // Just after a rejoin, lower offsets are duplicates, unless a fetch was out of range.
    if (state.hasFetchedSinceJoin || state.outOfRange) this.#resetIfLogRestarted(state, records);
    if (records.length > 0) state.outOfRange = false;
    state.hasFetchedSinceJoin = true;
    const position = state.position;
    const unseen = position === undefined
      ? records
      : records.filter(({ offset }) => offset >= position);
    if (position === undefined || nextOffset > position) state.position = nextOffset;
    state.waiting = (state.tenure?.unsettled(unseen) ?? unseen).toReversed().concat(state.waiting);
    // Fetch again once half of these records have been delivered.
    if (unseen.length > 0) state.resumeThreshold = unseen.length >> 1;
    if (unseen.length > 0 && this.#prepareDelivery(state)) this.#events.available();
    this.#reportSkippedOffsets(state);
    if (this.#hasRoomToFetch(state)) return undefined;
    state.fetchPause ??= Promise.withResolvers();
    return state.fetchPause.promise;
  }

  /** Takes up to `max` records as `next` does, each in a batch of its own. */
  take(max: number): ReceivedBatch[] {
    const batches: ReceivedBatch[] = [];
    while (batches.length < max) {
      const batch = this.next();
      if (batch === undefined) break;
      batches.push(batch);
    }
    return batches;
  }

  /**
   * Takes one record, visiting the partitions round-robin. Suspects come first, because the worker
   * runs them one at a time (an _isolation round_), and any other record would end that round.
   */
  next(): ReceivedBatch | undefined {
    const suspectState = this.#mayHaveSuspects ? this.#findSuspectPartition() : undefined;
    if (suspectState !== undefined) {
      return this.#prepareDelivery(suspectState) ? this.#deliverNext(suspectState) : undefined;
    }
    for (let remaining = this.#rotation.length; remaining > 0; remaining--) {
      this.#cursor = (this.#cursor + 1) % this.#rotation.length;
      const state = this.#rotation[this.#cursor]!;
      if (this.#prepareDelivery(state)) return this.#deliverNext(state);
    }
    return undefined;
  }

  /** Finds a partition whose next record is an unblocked suspect. Updates `#mayHaveSuspects`. */
  #findSuspectPartition(): PartitionState | undefined {
    this.#mayHaveSuspects = this.#rotation.some((state) =>
      state.tenure?.hasSuspectsFrom(lowestUnsettled(state) ?? 0n)
    );
    return this.#rotation.find((state) =>
      this.#hasUnblockedRecord(state) && state.tenure!.crashesOf(state.waiting.at(-1)!.offset) > 0
    );
  }

  #deliverNext(state: PartitionState): ReceivedBatch {
    const record = state.waiting.pop()!;
    const { id: partition, progress } = state;
    const batch = { partition, records: [record], lost: false, delivery: undefined, state };
    state.open.push(batch);
    state.openBytes += record.value?.length ?? 0;
    if (this.#commitWindow && isNew(progress, record)) {
      progress.uncommitted.push(record.offset);
      state.tenure?.delivered(record.offset);
    }
    this.#resumeFetchingIfRoom(state);
    return batch;
  }

  /** Appends waiting records to an in-flight batch, up to `max` in all, until `accepts` refuses. */
  extend(batch: ReceivedBatch, max: number, accepts: (record: IncomingRecord) => boolean): void {
    const { state, records } = batch as BatchWithPartitionState;
    if (!state.open.includes(batch as BatchWithPartitionState)) return;
    while (records.length < max && state.waiting.length > 0 && accepts(state.waiting.at(-1)!)) {
      records.push(state.waiting.pop()!);
    }
    this.#resumeFetchingIfRoom(state);
  }

  /**
   * Returns the offset to commit once the first `count` records of a batch are settled, and stores
   * it in `state.settled`. Offsets that need no handling, such as aborted records, may follow the
   * last fetched record. If that record is among those settled, the result is past those offsets.
   */
  offsetToCommit(batch: ReceivedBatch, count: number): bigint {
    const { state, records } = batch as BatchWithPartitionState;
    const nextOffset = records[count - 1]!.offset + 1n;
    const isLastFetched = records.length === count && state.waiting.length === 0 &&
      !this.#isStopped;
    const { position } = state;
    const canSkipToPosition = isLastFetched &&
      state.open.includes(batch as BatchWithPartitionState) && position !== undefined &&
      position > nextOffset;
    state.settled = canSkipToPosition ? position : nextOffset;
    return state.settled;
  }

  /** Marks a batch as settled, so that its partition can continue. */
  done(batch: ReceivedBatch): void {
    const { state, records } = batch as BatchWithPartitionState;
    if (!removeOpen(batch)) return;
    const { offset } = records.at(-1)!;
    if (offset > state.progress.highest) state.progress.highest = offset;
    state.progress.settledCount++;
    // -1 stands for "no commit yet, but one is due", because every offset is greater.
    state.progress.committed ??= -1n;
    this.#resumePartition(state);
  }

  /**
   * Drops the record that was just taken, which needs no handling. A crash would repeat no work for
   * this record, so it does not count toward the commit window.
   */
  skip(batch: ReceivedBatch): void {
    const { state } = batch as BatchWithPartitionState;
    removeOpen(batch);
    state.progress.uncommitted.pop();
    state.progress.committed ??= -1n;
    this.#resumePartition(state);
  }

  /** Returns a batch to `waiting`, in offset order, to be delivered again. Contract: K14. */
  rewind(batch: ReceivedBatch): void {
    const { state, records } = batch as BatchWithPartitionState;
    if (!removeOpen(batch)) return;
    const insertAt = state.waiting.findLastIndex(({ offset }) => offset > records[0]!.offset) + 1;
    state.waiting.splice(insertAt, 0, ...records.toReversed());
    this.#resumePartition(state);
  }

  /** Returns the due background commits. None passes an unsettled record. Contract: K10, K11. */
  dueCommits(): DueCommit[] {
    return this.#rotation.flatMap((state) => this.#buildCommitIfDue(state) ?? []);
  }

  /** Returns a commit for the partition if it would cover further records or change the note. */
  #buildCommitIfDue(state: PartitionState): DueCommit | undefined {
    const { topic, partition, progress, tenure } = state;
    const offset = lowestUnsettled(state);
    if (offset === undefined || tenure?.isRead === false) return undefined;
    const { holder = "", maxLength = 0 } = this.#commitWindow!.notes ?? {};
    const note = tenure?.note(offset, holder, settledRangesFrom(state, offset));
    const { text = "", isWhole = false } = note ? writeNote(offset, note, maxLength) : {};
    // Settled records after `offset` count as saved only if the note lists them all (`isWhole`).
    const savedCount = progress.settledCount - (isWhole ? 0 : countSettledFrom(state, offset));
    const advances = offset > (progress.committed ?? offset) || savedCount > progress.savedCount;
    // If this member neither holds the partition nor has written a note, it has none to update.
    const hasNoOwnNote = !note?.holder && tenure?.written === "";
    if (!advances && (tenure === undefined || hasNoOwnNote || text === tenure.written)) {
      return undefined;
    }
    // `written` is the note of the last accepted or abandoned commit, and undefined during one.
    const setWritten = (written: string | undefined): void => {
      if (tenure !== undefined) tenure.written = written;
    };
    // Frees the records that waited for this note. Even an abandoned commit must not stall them.
    const unblock = (): void => {
      setWritten(text);
      if (note?.holder) tenure!.allow(note.reach);
      if (this.#prepareDelivery(state)) this.#events.available();
    };
    const succeeded = (): void => {
      const { uncommitted } = progress;
      const firstKept = uncommitted.findIndex((delivered) => delivered >= offset);
      uncommitted.splice(0, firstKept < 0 ? uncommitted.length : firstKept);
      progress.committed = offset;
      progress.savedCount = savedCount;
      unblock();
    };
    const commit = { topic, partition, offset, ...(text !== "" && { metadata: text }) };
    return {
      commit,
      advances,
      sent: () => setWritten(undefined),
      succeeded,
      abandoned: unblock,
    };
  }

  /** True if `take` would return a record. Like `take`, it may request the commit of a note. */
  get hasAvailable(): boolean {
    for (const state of this.#partitions.values()) if (this.#prepareDelivery(state)) return true;
    return false;
  }

  /** Drops all partitions and their records, because the member is no longer in the group. */
  dropPartitions(reason: string): void {
    const states = [...this.#partitions.values()];
    this.#partitions.clear();
    this.#rotation = [];
    this.#memberId = undefined;
    this.#dropRecords(states, reason);
    this.#resolveNextJoin();
  }

  /** Stops accepting and delivering records. The records in flight can still be settled. */
  stopDelivering(): void {
    this.#isStopped = true;
  }

  /**
   * Detects a topic that was deleted and recreated, and forgets its old log. The offsets of such a
   * topic start over, so its records arrive below the partition's fetch position.
   */
  #resetIfLogRestarted(state: PartitionState, records: readonly IncomingRecord[]): void {
    const { topic, partition, position } = state;
    const first = records[0];
    if (position === undefined || first === undefined || first.offset >= position) return;
    this.#forgetLog(state, first.offset);
    this.#events.warnOfTopicChange?.(
      `partition ${partition} of '${topic}' restarted at offset ${first.offset}, below the ` +
        `worker's position ${position}, probably because the topic was recreated. The worker ` +
        "will consume all of the partition's records",
    );
  }

  /** Drops all records of the old log, because committing one would move the new log's offset. */
  #forgetLog(state: PartitionState, offset: bigint): void {
    this.#dropRecords([state], `its log restarted at offset ${offset}`);
    // The old crash history no longer applies, and the new log has no note to wait for.
    if (state.tenure?.isRead) {
      state.tenure = Object.assign(new Tenure(this.#commitWindow?.maxAttempts), { isRead: true });
    }
    state.position = undefined;
    state.settled = undefined;
    state.fetchPause = undefined;
  }

  /**
   * A fetch may skip offsets that need no handling, such as aborted records, and no settlement
   * commits them. So an idle partition reports its fetch position, if that is past `state.settled`.
   */
  #reportSkippedOffsets(state: PartitionState): void {
    const { topic, partition, position, settled } = state;
    if (this.#isStopped || state.open.length > 0 || state.waiting.length > 0) return;
    if (position === undefined || (settled !== undefined && position <= settled)) return;
    state.settled = position;
    state.tenure?.drained(position);
    state.progress.committed ??= -1n;
    const isStillCurrent = (): boolean =>
      this.#partitions.get(keyOf(state)) === state && state.settled === position &&
      !this.#isStopped;
    const emptyBatch: ReceivedBatch = {
      partition: { topic, partition },
      records: [],
      get lost() {
        return !isStillCurrent();
      },
    };
    this.#events.skippedOffsets(emptyBatch, position);
  }

  /**
   * Returns true if the partition's next record may be delivered now. If the record is only missing
   * its note, this also requests that commit. `available` is called when the commit finishes.
   */
  #prepareDelivery(state: PartitionState): boolean {
    if (!this.#hasUnblockedRecord(state)) return false;
    const { tenure, waiting } = state;
    if (tenure === undefined || tenure.allows(waiting.at(-1)!.offset)) return true;
    if (!tenure.isRead || this.#hasResigned) return false;
    return this.#requestNote(tenure, waiting);
  }

  /** Requests a commit that notes the next records. Returns true if they need not wait for it. */
  #requestNote(tenure: Tenure, waiting: readonly IncomingRecord[]): boolean {
    const { parallel, notes } = this.#commitWindow!;
    const last = waiting.at(parallel ? -RECORDS_NOTED_PER_COMMIT : -1) ?? waiting[0]!;
    const needsCommit = tenure.request(waiting.at(-1)!.offset, last.offset);
    // A broker may accept no commit metadata. The records are then delivered without a note.
    if (notes!.maxLength === 0) tenure.allow();
    else if (needsCommit) notes!.commitNote();
    return notes!.maxLength === 0;
  }

  /** Returns true if a record is waiting, and no in-flight record or full window blocks it. */
  #hasUnblockedRecord({ waiting, open, progress }: PartitionState): boolean {
    const record = waiting.at(-1);
    if (record === undefined || this.#isStopped) return false;
    const window = this.#commitWindow;
    if (open.length > 0 && !window?.parallel) return false;
    // A rewound record is already counted in the window, so it may proceed even if that is full.
    return !window || progress.uncommitted.length < window.size || !isNew(progress, record);
  }

  /** Lets a partition fetch and deliver again, after something that blocked it has finished. */
  #resumePartition(state: PartitionState): void {
    this.#resumeFetchingIfRoom(state);
    if (state.waiting.length > 0) this.#events.available();
    else this.#reportSkippedOffsets(state);
  }

  /** Drops the partitions' records, and reports those in flight or settled but uncommitted. */
  #dropRecords(states: Iterable<PartitionState>, reason: string): void {
    for (const state of states) {
      state.fetchPause?.resolve();
      const unsavedCount = state.progress.settledCount - state.progress.savedCount;
      const open = state.open.splice(0);
      state.openBytes = 0;
      state.waiting.length = 0;
      state.progress = newProgress();
      const partitionName = `partition ${state.partition} of '${state.topic}'`;
      for (const batch of open) batch.lost = true;
      if (open.length > 0) this.#events.lost(new Error(`Lost ${partitionName}: ${reason}`));
      if (unsavedCount > 0) this.#commitWindow?.droppedUncommitted(state, unsavedCount);
    }
  }

  #resolveNextJoin(): void {
    this.#nextJoin.resolve();
    this.#nextJoin = Promise.withResolvers();
  }

  /** Returns true if the partition has few enough buffered records to be fetched again. */
  #hasRoomToFetch(state: PartitionState): boolean {
    if (!this.#readsAhead && state.open.length > 0) return false;
    return state.waiting.length <= (this.#readsAhead ? state.resumeThreshold : 0);
  }

  #resumeFetchingIfRoom(state: PartitionState): void {
    if (state.fetchPause === undefined || !this.#hasRoomToFetch(state)) return;
    state.fetchPause.resolve();
    state.fetchPause = undefined;
  }
}
