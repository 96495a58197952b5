/**
 * The time for which a worker has one partition: what it learns from the note of the last commit, and what it notes
 * for the next member.
 *
 * Before the first delivery, a commit names the worker as the holder, and its last commit takes that back. So a member
 * that finds a holder knows of a crash, and a record within the noted reach of two crashes is a suspect. Commits follow
 * the deliveries, so the record that caused a crash may lie beyond that reach. After two crashes close together,
 * therefore, each record is noted before it is delivered, for one commit window.
 *
 * @module
 */

import { type CommitNote, merged, type OffsetRange } from "./commit_note.ts";

/** Most records whose own counts a note keeps. */
const MAX_COUNTS = 16;
/** With this many attempts or fewer, the third crash in a row makes suspects of all its records, which saves one crash. */
const FEW_ATTEMPTS = 2;

/** Pure: it neither reads nor commits. */
export class Tenure {
  /** False until the note of the last commit is read. Nothing is delivered or committed before. */
  isRead = false;
  /** The metadata of the last commit of this member; undefined while that is not known. */
  written: string | undefined = "";
  /** True from the wish to deliver until the partition is given up. */
  #holds = false;
  /** The records below this offset may be delivered. Undefined for all. */
  #allowedUntil: bigint | undefined = 0n;
  /** The records below this offset were delivered, or wait to be allowed. */
  #reach = 0n;
  /** The number of records that are still noted before their delivery. */
  #careful = 0;
  #from = 0n;
  #settled: readonly OffsetRange[] = [];
  #crashedUntil: bigint | undefined;
  #suspectsUntil = 0n;
  readonly #crashes: Map<bigint, number> = new Map();
  #alone: bigint | undefined;
  readonly #hasFewAttempts: boolean;

  constructor(maxAttempts: number = Infinity) {
    this.#hasFewAttempts = maxAttempts <= FEW_ATTEMPTS;
  }

  /**
   * Takes over the note of the commit at `offset`.
   *
   * @param self The name of this process. Its own note is left from a lost connection.
   * @param window Most records that a member delivers beyond its commit.
   */
  inherit(offset: bigint, note: CommitNote, self: string, window: number): void {
    this.#from = offset;
    this.#settled = note.settled;
    this.#crashedUntil = note.crashedUntil;
    this.#suspectsUntil = note.suspectsUntil;
    if (note.holder === self) return;
    for (const [at, count] of note.crashes) this.#crashes.set(at, count);
    if (note.holder === "") return;
    const { reach, crashedUntil = offset } = note;
    const [twiceUntil, onceUntil] = reach < crashedUntil
      ? [reach, crashedUntil]
      : [crashedUntil, reach];
    this.#crashedUntil = onceUntil;
    if (twiceUntil > this.#suspectsUntil) this.#suspectsUntil = twiceUntil;
    if (note.crashedUntil !== undefined) this.#careful = window;
  }

  /** Forgets a crash once all that was fetched is settled, so that the next one counts as a first one. */
  drained(position: bigint): void {
    if (position > (this.#crashedUntil ?? position)) this.#crashedUntil = undefined;
  }

  /** Returns the records that no earlier member has settled. Records below its commit are of another log. */
  unsettled<T extends { readonly offset: bigint }>(records: readonly T[]): readonly T[] {
    const first = records[0]?.offset;
    if (first === undefined) return records;
    if (first < this.#from) {
      this.#from = this.#suspectsUntil = 0n;
      this.#crashedUntil = undefined;
      this.#settled = [];
      this.#crashes.clear();
    }
    const ranges = this.#settled;
    if (first >= (ranges.at(-1)?.[1] ?? first)) return records;
    let at = 0;
    return records.filter(({ offset }) => {
      while (at < ranges.length && ranges[at]![1] <= offset) at++;
      return at === ranges.length || offset < ranges[at]![0];
    });
  }

  /** True when a suspect may be left from `offset` on. */
  hasSuspectsFrom(offset: bigint): boolean {
    return offset < this.#suspectsUntil;
  }

  /** Returns 1 for a suspect, plus its crashes while it ran alone, and 0 for any other record. */
  crashesOf(offset: bigint): number {
    return offset < this.#suspectsUntil ? this.#crashes.get(offset) ?? 1 : 0;
  }

  /** True when a record may be delivered without another commit. */
  allows(offset: bigint): boolean {
    return this.#allowedUntil === undefined || offset < this.#allowedUntil;
  }

  /** Asks for a commit that allows the next record, and after two crashes those up to `last`. Returns false if it has. */
  request(next: bigint, last: bigint): boolean {
    if (this.#holds && next < this.#reach) return false;
    this.#holds = true;
    this.#reaches(this.#careful > 0 ? last : next);
    return true;
  }

  /** Allows the records below `reach`, because a commit has noted them, or cannot do so. */
  allow(reach: bigint = this.#reach): void {
    if (!this.#holds || this.#allowedUntil === undefined) return;
    if (this.#careful === 0) this.#allowedUntil = undefined;
    else if (reach > this.#allowedUntil) this.#allowedUntil = reach;
  }

  /** Notes the first delivery of a record. */
  delivered(offset: bigint): void {
    this.#reaches(offset);
    if (this.#careful > 0 && --this.#careful === 0) this.#allowedUntil = undefined;
  }

  /** Notes that a suspect is about to run alone. */
  runsAlone(offset: bigint): void {
    this.#alone = offset;
  }

  /** Ends the turn of a suspect, and clears it if it has run. Returns false for any other record. */
  endSoloRun(offset: bigint, hasRun: boolean): boolean {
    if (offset !== this.#alone) return false;
    this.#alone = undefined;
    if (hasRun) this.#crashes.set(offset, 0);
    return true;
  }

  /** Gives the partition up in order. */
  release(): void {
    this.#holds = false;
    this.#allowedUntil = 0n;
    this.#alone = undefined;
  }

  /**
   * Returns the note for a commit at `offset`.
   *
   * @param settled What this member has settled behind it.
   */
  note(offset: bigint, self: string, settled: readonly OffsetRange[]): CommitNote {
    for (const at of this.#crashes.keys()) if (at < offset) this.#crashes.delete(at);
    const alone = this.#alone;
    const crashes = [...this.#crashes].filter(([at, count]) => count > 1 && at !== alone);
    if (alone !== undefined) crashes.unshift([alone, this.crashesOf(alone) + 1]);
    const inherited = this.#settled.filter(([, until]) => until > offset)
      .map(([from, until]): OffsetRange => [from < offset ? offset : from, until]);
    // The two dead workers may have had these records too, beyond what they had noted.
    const presumesCrash = this.#hasFewAttempts && this.#careful > 0 &&
      this.#reach > (this.#crashedUntil ?? this.#reach);
    return {
      holder: this.#holds ? self : "",
      reach: this.#reach,
      crashedUntil: presumesCrash ? this.#reach : this.#crashedUntil,
      suspectsUntil: this.#suspectsUntil,
      crashes: crashes.slice(0, MAX_COUNTS),
      settled: inherited.length === 0 ? settled : merged([...inherited, ...settled]),
    };
  }

  #reaches(offset: bigint): void {
    if (offset >= this.#reach) this.#reach = offset + 1n;
  }
}
