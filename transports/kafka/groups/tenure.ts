/**
 * Counts worker crashes on one partition, which Kafka itself does not do. A _tenure_ is the period
 * for which one worker owns the partition. Each owner leaves a _note_ for the next in the metadata
 * of its commits (`commit_note.ts` has the format):
 *
 * 1. Before its first delivery, a worker commits a note that names it as the _holder_. Each note
 *    also gives its _reach_: the offset below which the holder may have delivered records.
 * 2. The worker's last commit removes its name. So a holder left in the note means a crash.
 * 3. An unsettled record within the reach of two crashed workers is a _suspect_. A worker runs each
 *    suspect alone, so that a further crash can be attributed to it. Before that run, a note raises
 *    the suspect's crash count, in case the worker dies.
 * 4. Commits normally lag behind deliveries, so the record that caused a crash may lie beyond the
 *    noted reach. After two crashes close together, the next owner is therefore _careful_: it
 *    delivers only records that a note already covers, until it has delivered one _commit window_
 *    of records (as many as a worker may deliver beyond its last commit).
 *
 * @module
 */

import { type CommitNote, mergeRanges, type OffsetRange } from "./commit_note.ts";

/** Maximum number of per-record crash counts in a note. */
const MAX_CRASH_COUNTS = 16;
/**
 * If the worker's `maxAttempts` is at most this, the third crash in a row makes suspects of all the
 * records that it involved. That finds the culprit one crash earlier.
 */
const FEW_ATTEMPTS_THRESHOLD = 2;

/** The crash state of one partition. It does no I/O; `ReceivedRecords` passes notes in and out. */
export class Tenure {
  /** False until the inherited note has been read. Until then nothing is delivered or committed. */
  isRead = false;
  /**
   * The metadata of this member's last commit, or `""` if there was none. Undefined from when a
   * commit is sent until it succeeds or is abandoned.
   */
  written: string | undefined = "";
  /** Whether notes name this worker as the holder: true from a `request` until `release`. */
  #isHolder = false;
  /** Only records below this offset may be delivered: `0n` allows none, and `undefined` all. */
  #allowedUntil: bigint | undefined = 0n;
  /** The records below this offset have been delivered, or are waiting for their note. */
  #reach = 0n;
  /** How many more records must be noted before their delivery. 0 unless the worker is careful. */
  #carefulDeliveriesLeft = 0;
  /** The offset of the commit whose note was inherited. */
  #inheritedOffset = 0n;
  /** The offsets after that commit that earlier owners have already settled. */
  #inheritedSettled: readonly OffsetRange[] = [];
  /** Unsettled records below this offset were in a worker that died. Set after a recent crash. */
  #crashedUntil: bigint | undefined;
  /** Unsettled records below this offset are suspects. */
  #suspectsUntil = 0n;
  /** Suspects' crash counts by offset. The default is 1, and 0 means no longer a suspect. */
  readonly #crashCounts: Map<bigint, number> = new Map();
  /** The offset of the suspect that is running alone, if any. */
  #soloOffset: bigint | undefined;
  readonly #hasFewAttempts: boolean;

  constructor(maxAttempts: number = Infinity) {
    this.#hasFewAttempts = maxAttempts <= FEW_ATTEMPTS_THRESHOLD;
  }

  /**
   * Takes over the note of the commit at `offset`, and counts a crash if it names another holder.
   *
   * @param ownHolderId A note that names this id means a lost connection, not a crash.
   * @param windowSize The size of the commit window.
   */
  inherit(offset: bigint, note: CommitNote, ownHolderId: string, windowSize: number): void {
    this.#inheritedOffset = offset;
    this.#inheritedSettled = note.settled;
    this.#crashedUntil = note.crashedUntil;
    this.#suspectsUntil = note.suspectsUntil;
    if (note.holder === ownHolderId) return;
    for (const [suspectOffset, count] of note.crashes) this.#crashCounts.set(suspectOffset, count);
    if (note.holder === "") return; // The previous owner gave the partition up cleanly.
    // The holder crashed. Its records end at `reach`, and those of the crash before it, if any, at
    // `crashedUntil`. So the records below the lower of these offsets were involved in both.
    const { reach, crashedUntil = offset } = note;
    const [twoCrashesUntil, oneCrashUntil] = reach < crashedUntil
      ? [reach, crashedUntil]
      : [crashedUntil, reach];
    this.#crashedUntil = oneCrashUntil;
    if (twoCrashesUntil > this.#suspectsUntil) this.#suspectsUntil = twoCrashesUntil;
    if (note.crashedUntil !== undefined) this.#carefulDeliveriesLeft = windowSize;
  }

  /**
   * Reports that everything fetched, up to `position`, is settled. If that is past the records of
   * the last crash, the crash is forgotten, so that the next one counts as a first crash.
   */
  drained(position: bigint): void {
    if (position > (this.#crashedUntil ?? position)) this.#crashedUntil = undefined;
  }

  /**
   * Filters out the records that an earlier owner has settled. A record below the inherited commit
   * must come from a different log, as after the topic is recreated, so the note is then discarded.
   */
  unsettled<T extends { readonly offset: bigint }>(records: readonly T[]): readonly T[] {
    const firstOffset = records[0]?.offset;
    if (firstOffset === undefined) return records;
    if (firstOffset < this.#inheritedOffset) {
      this.#inheritedOffset = 0n;
      this.#suspectsUntil = 0n;
      this.#crashedUntil = undefined;
      this.#inheritedSettled = [];
      this.#crashCounts.clear();
    }
    // The ranges are sorted `[from, until)` pairs, so one pass over them suffices.
    const ranges = this.#inheritedSettled;
    if (firstOffset >= (ranges.at(-1)?.[1] ?? firstOffset)) return records;
    let rangeIndex = 0;
    return records.filter(({ offset }) => {
      while (rangeIndex < ranges.length && ranges[rangeIndex]![1] <= offset) rangeIndex++;
      return rangeIndex === ranges.length || offset < ranges[rangeIndex]![0];
    });
  }

  /** Returns true if there may be a suspect at or after `offset`. */
  hasSuspectsFrom(offset: bigint): boolean {
    return offset < this.#suspectsUntil;
  }

  /** Returns 0 for an ordinary record. For a suspect, returns 1 plus its crashes while alone. */
  crashesOf(offset: bigint): number {
    return offset < this.#suspectsUntil ? this.#crashCounts.get(offset) ?? 1 : 0;
  }

  /** Returns true if the record may be delivered without waiting for another commit. */
  allows(offset: bigint): boolean {
    return this.#allowedUntil === undefined || offset < this.#allowedUntil;
  }

  /**
   * Makes the next note name this holder and reach past `nextOffset`, or past `lastOffset` if the
   * worker is careful. Returns true if that needs a new commit, false if already requested.
   */
  request(nextOffset: bigint, lastOffset: bigint): boolean {
    if (this.#isHolder && nextOffset < this.#reach) return false;
    this.#isHolder = true;
    this.#extendReach(this.#carefulDeliveriesLeft > 0 ? lastOffset : nextOffset);
    return true;
  }

  /**
   * Allows deliveries, once a note with this `reach` has been committed, or cannot be.
   * A careful worker may then deliver the records below `reach`, and any other worker all records.
   */
  allow(reach: bigint = this.#reach): void {
    if (!this.#isHolder || this.#allowedUntil === undefined) return;
    if (this.#carefulDeliveriesLeft === 0) this.#allowedUntil = undefined;
    else if (reach > this.#allowedUntil) this.#allowedUntil = reach;
  }

  /** Records the first delivery of a record. */
  delivered(offset: bigint): void {
    this.#extendReach(offset);
    if (this.#carefulDeliveriesLeft > 0) {
      this.#carefulDeliveriesLeft--;
      if (this.#carefulDeliveriesLeft === 0) this.#allowedUntil = undefined;
    }
  }

  /** Records that a suspect is about to run alone, so that the next note raises its crash count. */
  runsAlone(offset: bigint): void {
    this.#soloOffset = offset;
  }

  /**
   * Ends a suspect's solo run. A suspect that has run without a crash is no longer suspected.
   * Returns false if the record at `offset` was not the one running alone.
   */
  endSoloRun(offset: bigint, hasRun: boolean): boolean {
    if (offset !== this.#soloOffset) return false;
    this.#soloOffset = undefined;
    if (hasRun) this.#crashCounts.set(offset, 0);
    return true;
  }

  /** Gives the partition up cleanly: deliveries stop, and the next note names no holder. */
  release(): void {
    this.#isHolder = false;
    this.#allowedUntil = 0n;
    this.#soloOffset = undefined;
  }

  /** Builds the note for a commit at `offset`. `settled` is what this member settled beyond it. */
  note(offset: bigint, ownHolderId: string, settled: readonly OffsetRange[]): CommitNote {
    for (const suspectOffset of this.#crashCounts.keys()) {
      if (suspectOffset < offset) this.#crashCounts.delete(suspectOffset);
    }
    const soloOffset = this.#soloOffset;
    // A count of 1 is implied by `suspectsUntil`, so only higher counts are written.
    const crashes = [...this.#crashCounts].filter(([suspectOffset, count]) =>
      count > 1 && suspectOffset !== soloOffset
    );
    if (soloOffset !== undefined) crashes.unshift([soloOffset, this.crashesOf(soloOffset) + 1]);
    const inheritedRanges = this.#inheritedSettled.filter(([, until]) => until > offset)
      .map(([from, until]): OffsetRange => [from < offset ? offset : from, until]);
    // A careful worker follows two crashed workers, which may have delivered records beyond their
    // noted reach. With few attempts, assume that they got as far as this worker, so that one more
    // crash makes those records suspects.
    const presumesCrash = this.#hasFewAttempts && this.#carefulDeliveriesLeft > 0 &&
      this.#reach > (this.#crashedUntil ?? this.#reach);
    return {
      holder: this.#isHolder ? ownHolderId : "",
      reach: this.#reach,
      crashedUntil: presumesCrash ? this.#reach : this.#crashedUntil,
      suspectsUntil: this.#suspectsUntil,
      crashes: crashes.slice(0, MAX_CRASH_COUNTS),
      settled: inheritedRanges.length === 0
        ? settled
        : mergeRanges([...inheritedRanges, ...settled]),
    };
  }

  #extendReach(offset: bigint): void {
    if (offset >= this.#reach) this.#reach = offset + 1n;
  }
}
