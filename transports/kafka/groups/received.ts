/**
 * The records that a member of a group has received and not yet committed. Contract: K11, K14, K61.
 *
 * A record is first `waiting` in its partition (`records`), then `open` while the worker has it (`take`), and then
 * settled (`done`) or waiting again (`rewind`). A partition delivers its records in order, by default one at a time.
 *
 * Kafka keeps one offset for a partition, and the next member goes on from there. So no commit passes an unsettled
 * record, and where commits are made in the background, a partition gets only a `CommitWindow` ahead of the last
 * one.
 *
 * Kafka does not count crashes either, so a commit carries a note of who holds the partition (`tenure.ts`). A crash
 * before that note would leave no trace. So a record may have to wait for a commit before it is delivered, and
 * `#prepareDelivery` asks for that commit. This class sends nothing itself: its owner sends the `dueCommits`.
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
  countSettledBehind,
  isNew,
  lowestUnsettled,
  newProgress,
  newState,
  type PartitionState,
  type ReceivedBatch,
  removeOpen,
  settledBehind,
} from "./partition_state.ts";
import { Tenure } from "./tenure.ts";

/** After two crashes, one commit notes this many records of a partition that has several in flight. */
const NOTED_AT_ONCE = 16;

/** A commit that would say more than the last one. */
export interface DueCommit {
  /** The lowest offset that is not settled, and the note. */
  readonly place: PartitionCommit;
  /** False when it covers no further record, and only has news of the holder. */
  readonly advances: boolean;
  /** Notes that it is on its way. */
  sent(): void;
  /** Notes that the broker has accepted it. */
  succeeded(): void;
  /** Notes that it is not tried again. */
  abandoned(): void;
}

/** The use of the notes in commits. */
export interface NoteKeeping {
  /** The name of this process. */
  readonly holder: string;
  /** The longest note that the broker takes. */
  readonly maxLength: number;
  /** Partitions wait for {@linkcode ReceivedRecords.inherit}. */
  unread(): void;
  /** A record waits for a commit that notes it. */
  requested(): void;
}

/** How far a partition may get ahead of its commit in the background. */
export interface CommitWindow {
  /** Most records of a partition that are delivered and not committed. */
  readonly size: number;
  /** True when a partition may have several records in flight. */
  readonly parallel: boolean;
  /** The worker's `maxAttempts`. */
  readonly maxAttempts?: number | undefined;
  /** Absent with a client that cannot read them. */
  readonly notes?: NoteKeeping | undefined;
  /** Settled records were given up without a commit, so the group handles them again. */
  droppedUncommitted(partition: TopicPartition, count: number): void;
}

/** The callbacks of received records. */
export interface ReceivedRecordsEvents {
  /** A partition has a record to deliver. */
  available(): void;
  /** Records in flight went to another member. They are marked as `lost`. */
  lost(cause: Error): void;
  /** No record below `offset` is left to handle, so that offset can be committed. */
  skippedOffsets(passed: ReceivedBatch, offset: bigint): void;
  /** A log has lost records, or its topic was deleted and made again. */
  warnOfTopicChange?(message: string): void;
}

/** The partitions of one member. */
export class ReceivedRecords {
  readonly #events: ReceivedRecordsEvents;
  readonly #readsAhead: boolean;
  readonly #window: CommitWindow | undefined;
  readonly #partitions: Map<string, PartitionState> = new Map();
  /** The partitions, and whose turn it is to deliver, so that none waits forever. */
  #turns: readonly PartitionState[] = [];
  #turn = -1;
  #memberId: string | undefined;
  #joined: PromiseWithResolvers<void> = Promise.withResolvers();
  #closed = false;
  /** True from the release of the partitions until the next join. */
  #released = false;
  /** False once it is known that no partition has a suspect left. */
  #maySuspect = false;

  /**
   * @param events Its callbacks.
   * @param ahead True when a partition may be read on while one of its records is in flight.
   * @param window Set when commits are made in the background.
   */
  constructor(events: ReceivedRecordsEvents, ahead: boolean, window?: CommitWindow) {
    this.#window = window;
    this.#events = events;
    this.#readsAhead = ahead;
  }

  /** Resolves when the group has been joined the next time, or the membership has ended. */
  get joined(): Promise<void> {
    return this.#joined.promise;
  }

  /** The partitions of this member. */
  get partitions(): readonly PartitionState[] {
    return this.#turns;
  }

  /** Number of records that a subscriber has. */
  get inFlight(): number {
    return this.#turns.reduce((sum, { open }) => sum + open.length, 0);
  }

  /** Returns how many records of the average size of those in flight have that many bytes. */
  recordsFittingIn(bytes: number): number {
    const openBytes = this.#turns.reduce((sum, state) => sum + state.openBytes, 0);
    return Math.floor(bytes * this.inFlight / Math.max(1, openBytes));
  }

  /** Returns true when a record is in flight. */
  works({ topic, partition, offset }: PartitionOffset): boolean {
    const open = this.#partitions.get(keyOf({ topic, partition }))?.open ?? [];
    return open.some(({ records }) => records.some((record) => record.offset === offset));
  }

  /**
   * Takes the partitions that a join has assigned. One that the member had before keeps its records, and the result
   * says where its fetches go on. The records of a partition that went to another member are lost.
   */
  assigned(memberId: string, partitions: readonly TopicPartition[]): readonly PartitionOffset[] {
    const before = new Map(this.#partitions);
    // A member that got a new id was out of the group, and others may have gone on from its last commit. So it keeps
    // nothing.
    const stayed = this.#memberId === memberId;
    this.#memberId = memberId;
    this.#partitions.clear();
    this.#released = false;
    const { notes, maxAttempts } = this.#window ?? {};
    const goOn: PartitionOffset[] = [];
    for (const { topic, partition } of partitions) {
      const key = keyOf({ topic, partition });
      const state = stayed ? before.get(key) : undefined;
      this.#partitions.set(
        key,
        state ?? { ...newState(topic, partition), tenure: notes && new Tenure(maxAttempts) },
      );
      if (state === undefined) continue;
      before.delete(key);
      // A fetch that was under way may still return records that were taken before.
      state.caughtUp = false;
      if (state.position !== undefined) goOn.push({ topic, partition, offset: state.position });
    }
    this.#turns = [...this.#partitions.values()];
    this.#lose(before.values(), "it was assigned to another member of the group");
    this.#announceJoin();
    if (this.unread.length > 0) notes?.unread();
    return goOn;
  }

  /** The partitions whose last commit is not read yet. */
  get unread(): readonly PartitionState[] {
    return this.#turns.filter(({ tenure }) => tenure?.isRead === false);
  }

  /** Takes over the notes of commits that were read after these partitions were assigned. */
  inherit(states: readonly PartitionState[], commits: readonly PartitionCommit[]): void {
    const { size, notes } = this.#window!;
    for (const state of this.unread.filter((one) => states.includes(one))) {
      const tenure = state.tenure!;
      const { offset = 0n, metadata = "" } = commits.find((one) => keyOf(one) === keyOf(state)) ??
        {};
      const note = readNote(offset, metadata);
      tenure.isRead = true;
      if (note !== undefined) tenure.inherit(offset, note, notes!.holder, size);
      this.#maySuspect ||= tenure.hasSuspectsFrom(offset);
      for (const record of tenure.unsettled(state.waiting.splice(0))) state.waiting.push(record);
      this.#goOn(state);
    }
  }

  /**
   * A holder that is left in the note means a crash to the next member. So before the partitions are given up in
   * order, this lets the next commit remove it. Nothing is delivered until the next join.
   */
  resignAsHolder(): void {
    this.#released = true;
    for (const { tenure } of this.#turns) tenure?.release();
  }

  /**
   * While commits fail or stall, the records that wait for their note would wait as long. This lets them go without
   * it.
   */
  allowUnnoted(): void {
    for (const { tenure } of this.#turns) tenure?.allow();
    this.#events.available();
  }

  /**
   * A fetch has asked for an offset outside the log. Lower offsets that come next are then new records, not repeats
   * from before a join.
   */
  outOfRange(place: TopicPartition): void {
    const state = this.#partitions.get(keyOf(place));
    if (state !== undefined) state.outOfRange = true;
  }

  /** Lets a partition go on at an offset of a log that has changed. That offset is committed like any other. */
  moveTo(place: PartitionOffset): void {
    const state = this.#partitions.get(keyOf(place));
    if (state === undefined) return;
    if (place.offset < (state.position ?? 0n)) this.#forgetLog(state, place.offset);
    void this.records(place, [], place.offset);
  }

  /** Adds fetched records; returns a promise when the partition is to be paused until it resolves. */
  records(
    place: TopicPartition,
    records: readonly IncomingRecord[],
    nextOffset: bigint,
  ): Promise<void> | undefined {
    const state = this.#partitions.get(keyOf(place));
    if (state === undefined || this.#closed) return undefined;
    if (state.caughtUp || state.outOfRange) this.#detectNewLog(state, records);
    if (records.length > 0) state.outOfRange = false;
    state.caughtUp = true;
    const known = state.position;
    const fresh = known === undefined ? records : records.filter(({ offset }) => offset >= known);
    if (known === undefined || nextOffset > known) state.position = nextOffset;
    for (const record of state.tenure?.unsettled(fresh) ?? fresh) state.waiting.push(record);
    if (fresh.length > 0) state.limit = fresh.length >> 1;
    if (fresh.length > 0 && this.#prepareDelivery(state)) this.#events.available();
    this.#reportPassed(state);
    if (this.#hasRoom(state)) return undefined;
    return (state.room ??= Promise.withResolvers()).promise;
  }

  /** Takes up to that many records, of each partition in turn. */
  take(max: number): ReceivedBatch[] {
    const taken: ReceivedBatch[] = [];
    for (let next; taken.length < max && (next = this.next());) taken.push(next);
    return taken;
  }

  /**
   * Takes one record. The worker ends its turn of isolation at the first record that is no suspect, so suspects go
   * first.
   */
  next(): ReceivedBatch | undefined {
    const suspected = this.#maySuspect ? this.#partitionWithSuspect() : undefined;
    if (suspected !== undefined) {
      return this.#prepareDelivery(suspected) ? this.#open(suspected) : undefined;
    }
    for (let left = this.#turns.length; left > 0; left--) {
      const state = this.#turns[this.#turn = (this.#turn + 1) % this.#turns.length]!;
      if (this.#prepareDelivery(state)) return this.#open(state);
    }
    return undefined;
  }

  /** Returns a partition whose next record is a suspect that waits for no other record. */
  #partitionWithSuspect(): PartitionState | undefined {
    this.#maySuspect = this.#turns.some((state) =>
      state.tenure?.hasSuspectsFrom(lowestUnsettled(state) ?? 0n)
    );
    return this.#turns.find((state) =>
      this.#hasNextInWindow(state) && state.tenure!.crashesOf(state.waiting[0]!.offset) > 0
    );
  }

  /** Moves the next record of a partition from `waiting` to `open`. */
  #open(state: PartitionState): ReceivedBatch {
    const record = state.waiting.shift()!;
    const { place: partition, progress } = state;
    const received = { partition, records: [record], lost: false, delivery: undefined, state };
    state.open.push(received);
    state.openBytes += record.value?.length ?? 0;
    if (this.#window && isNew(progress, record)) {
      progress.uncommitted.push(record.offset);
      state.tenure?.delivered(record.offset);
    }
    this.#resumeFetching(state);
    return received;
  }

  /** Adds the next records of the partition, as long as they are wanted. */
  extend(received: ReceivedBatch, max: number, wanted: (record: IncomingRecord) => boolean): void {
    const { state, records } = received as BatchWithPartitionState;
    if (!state.open.includes(received as BatchWithPartitionState)) return;
    while (records.length < max && state.waiting[0] !== undefined && wanted(state.waiting[0])) {
      records.push(state.waiting.shift()!);
    }
    this.#resumeFetching(state);
  }

  /**
   * Returns the offset to commit once the first `count` records of a batch are settled. Offsets that need no
   * handling, such as aborted records, may follow the last record that was fetched. The result then lies behind
   * those too.
   */
  behind(received: ReceivedBatch, count: number): bigint {
    const { state, records } = received as BatchWithPartitionState;
    const next = records[count - 1]!.offset + 1n;
    const last = records.length === count && state.waiting.length === 0 && !this.#closed;
    const { position } = state;
    const passing = last && state.open.includes(received as BatchWithPartitionState) &&
      position !== undefined &&
      position > next;
    return state.settled = passing ? position : next;
  }

  /** Marks records as settled, so that their partition continues. */
  done(received: ReceivedBatch): void {
    const { state, records } = received as BatchWithPartitionState;
    if (!removeOpen(received)) return;
    const { offset } = records.at(-1)!;
    if (offset > state.progress.highest) state.progress.highest = offset;
    state.progress.settledCount++;
    state.progress.committed ??= -1n;
    this.#goOn(state);
  }

  /** Passes over the record that was just taken. It needs no handling, so a crash repeats nothing of it. */
  skip(received: ReceivedBatch): void {
    const { state } = received as BatchWithPartitionState;
    removeOpen(received);
    state.progress.uncommitted.pop();
    state.progress.committed ??= -1n;
    this.#goOn(state);
  }

  /** Puts a record back in its place: `take` returns it again. Contract: K14. */
  rewind(received: ReceivedBatch): void {
    const { state, records } = received as BatchWithPartitionState;
    if (!removeOpen(received)) return;
    const later = state.waiting.findIndex(({ offset }) => offset > records[0]!.offset);
    state.waiting.splice(later < 0 ? state.waiting.length : later, 0, ...records);
    this.#goOn(state);
  }

  /** The commits that are due in the background. Contract: K10, K11. */
  dueCommits(): DueCommit[] {
    return this.#turns.flatMap((state) => this.#dueCommit(state) ?? []);
  }

  /** Returns a commit if it would cover further records, or change the note. */
  #dueCommit(state: PartitionState): DueCommit | undefined {
    const { topic, partition, progress, tenure } = state;
    const offset = lowestUnsettled(state);
    if (offset === undefined || tenure?.isRead === false) return undefined;
    const { holder = "", maxLength = 0 } = this.#window!.notes ?? {};
    const note = tenure?.note(offset, holder, settledBehind(state, offset));
    const { text = "", isWhole = false } = note ? writeNote(offset, note, maxLength) : {};
    const savedCount = progress.settledCount - (isWhole ? 0 : countSettledBehind(state, offset));
    const advances = offset > (progress.committed ?? offset) || savedCount > progress.savedCount;
    const isUntouched = !note?.holder && tenure?.written === "";
    if (!advances && (tenure === undefined || isUntouched || text === tenure.written)) {
      return undefined;
    }
    const wrote = (written: string | undefined): void => {
      if (tenure !== undefined) tenure.written = written;
    };
    // A commit that is given up must not stall the partition. So its records are allowed, as after a success.
    const abandoned = (): void => {
      wrote(text);
      if (note?.holder) tenure!.allow(note.reach);
      if (this.#prepareDelivery(state)) this.#events.available();
    };
    const succeeded = (): void => {
      const { uncommitted } = progress;
      const first = uncommitted.findIndex((other) => other >= offset);
      uncommitted.splice(0, first < 0 ? uncommitted.length : first);
      progress.committed = offset;
      progress.savedCount = savedCount;
      abandoned();
    };
    const place = { topic, partition, offset, ...(text !== "" && { metadata: text }) };
    return { place, advances, sent: () => wrote(undefined), succeeded, abandoned };
  }

  /** True when `take` would return a record. Like `take`, it asks for the commit that a record waits for. */
  get hasAvailable(): boolean {
    for (const state of this.#partitions.values()) if (this.#prepareDelivery(state)) return true;
    return false;
  }

  /** The member is out of the group: nothing of this is its own any more. */
  dropPartitions(reason: string): void {
    const states = [...this.#partitions.values()];
    this.#partitions.clear();
    this.#turns = [];
    this.#memberId = undefined;
    this.#lose(states, reason);
    this.#announceJoin();
  }

  /** Stops receiving and delivering. Records in flight can still be settled. */
  stopDelivering(): void {
    this.#closed = true;
  }

  /**
   * When a topic is deleted and made again, its offsets start anew. So if records come below the position of their
   * partition, the old log is forgotten.
   */
  #detectNewLog(state: PartitionState, records: readonly IncomingRecord[]): void {
    const { topic, partition, position } = state;
    const first = records[0];
    if (position === undefined || first === undefined || first.offset >= position) return;
    this.#forgetLog(state, first.offset);
    this.#events.warnOfTopicChange?.(
      `partition ${partition} of '${topic}' starts again at offset ${first.offset}, below ` +
        `${position}: the worker consumes all its records`,
    );
  }

  /** The commit of a record of the old log would move the offset of the new one. So all such records are lost. */
  #forgetLog(state: PartitionState, offset: bigint): void {
    this.#lose([state], `it starts again at offset ${offset}`);
    if (state.tenure?.isRead) {
      state.tenure = Object.assign(new Tenure(this.#window?.maxAttempts), { isRead: true });
    }
    state.position = undefined;
    state.settled = undefined;
    state.room = undefined;
  }

  /**
   * A fetch may pass offsets that hold nothing to handle, such as aborted records, and no settlement commits those.
   * So an idle partition whose position is past its last settled record reports that position.
   */
  #reportPassed(state: PartitionState): void {
    const { topic, partition, position, settled } = state;
    if (this.#closed || state.open.length > 0 || state.waiting.length > 0) return;
    if (position === undefined || (settled !== undefined && position <= settled)) return;
    state.settled = position;
    state.tenure?.drained(position);
    state.progress.committed ??= -1n;
    const current = (): boolean =>
      this.#partitions.get(keyOf(state)) === state && state.settled === position && !this.#closed;
    const passed: ReceivedBatch = {
      partition: { topic, partition },
      records: [],
      get lost() {
        return !current();
      },
    };
    this.#events.skippedOffsets(passed, position);
  }

  /**
   * Returns true when the next record of a partition may be delivered now. If it lacks only its note in a commit,
   * this asks for that commit, whose end calls `available`.
   */
  #prepareDelivery(state: PartitionState): boolean {
    if (!this.#hasNextInWindow(state)) return false;
    const { tenure, waiting } = state;
    if (tenure === undefined || tenure.allows(waiting[0]!.offset)) return true;
    if (!tenure.isRead || this.#released) return false;
    return this.#requestNote(tenure, waiting);
  }

  /** Asks for a commit that notes the next records. Returns true when they need not wait for it. */
  #requestNote(tenure: Tenure, waiting: readonly IncomingRecord[]): boolean {
    const { parallel, notes } = this.#window!;
    const last = waiting[Math.min(waiting.length, parallel ? NOTED_AT_ONCE : 1) - 1]!;
    const isNews = tenure.request(waiting[0]!.offset, last.offset);
    // A broker may take no metadata in a commit. No note can be written then, so the records go without one.
    if (notes!.maxLength === 0) tenure.allow();
    else if (isNews) notes!.requested();
    return notes!.maxLength === 0;
  }

  /** True when a record waits, and neither a record in flight nor a full commit window holds it back. */
  #hasNextInWindow({ waiting, open, progress }: PartitionState): boolean {
    const record = waiting[0];
    if (record === undefined || this.#closed) return false;
    const window = this.#window;
    if (open.length > 0 && !window?.parallel) return false;
    return !window || progress.uncommitted.length < window.size || !isNew(progress, record);
  }

  /** Lets a partition fetch and deliver again, after something that held it back has ended. */
  #goOn(state: PartitionState): void {
    this.#resumeFetching(state);
    if (state.waiting.length > 0) this.#events.available();
    else this.#reportPassed(state);
  }

  /**
   * Drops the records of these partitions. It reports those in flight, and those that were settled but not
   * committed.
   */
  #lose(states: Iterable<PartitionState>, reason: string): void {
    for (const state of states) {
      state.room?.resolve();
      const repeated = state.progress.settledCount - state.progress.savedCount;
      const open = state.open.splice(0);
      state.openBytes = 0;
      state.waiting.length = 0;
      state.progress = newProgress();
      const place = `partition ${state.partition} of '${state.topic}'`;
      for (const received of open) received.lost = true;
      if (open.length > 0) this.#events.lost(new Error(`Lost ${place}: ${reason}`));
      if (repeated > 0) this.#window?.droppedUncommitted(state, repeated);
    }
  }

  #announceJoin(): void {
    this.#joined.resolve();
    this.#joined = Promise.withResolvers();
  }

  /** True when few enough records wait for the partition to be fetched again. */
  #hasRoom(state: PartitionState): boolean {
    if (!this.#readsAhead && state.open.length > 0) return false;
    return state.waiting.length <= (this.#readsAhead ? state.limit : 0);
  }

  #resumeFetching(state: PartitionState): void {
    if (state.room === undefined || !this.#hasRoom(state)) return;
    state.room.resolve();
    state.room = undefined;
  }
}
