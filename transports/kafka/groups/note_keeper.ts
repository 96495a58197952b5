/**
 * Does the I/O for a worker's _notes_: the metadata in its commits, which tells a partition's
 * next owner about crashes and about records that are already handled (see `commit_note.ts`).
 *
 * `ReceivedRecords` calls it to read the notes of newly assigned partitions, and to commit a note
 * before a record is delivered, so that a crash leaves a trace. `Committer` calls it after a failed
 * commit, in case a note was too long.
 *
 * @module
 */

import { messageOf, type TransportContext, withTimeout } from "@bq/core/transport";
import type { PartitionCommit } from "../client.ts";
import { textOf } from "../errors.ts";
import { MAX_NOTE_LENGTH } from "./commit_note.ts";
import type { Membership } from "./membership.ts";
import type { NoteKeeping } from "./received.ts";

/** How long a newly assigned partition waits for its last commit to be read. */
const READ_TIMEOUT_MS = 10_000;
const READ_RETRY_INTERVAL_MS = 200;
/** How long a record waits for its note to be committed, before it is delivered regardless. */
const NOTE_COMMIT_TIMEOUT_MS = 1_000;
/** A length limit below this leaves no room for a note. */
const MIN_NOTE_LENGTH = 128;

export interface NoteKeeperSetup {
  /** The id by which this process names itself in its notes. */
  readonly holder: string;
  readonly topic: string;
  readonly context: TransportContext;
  membership(): Membership;
  /** Reads the group's commits on the topic, with their metadata. */
  read(): Promise<readonly PartitionCommit[]>;
  /** Commits whatever is due. Returns false if that times out or stalls. Never rejects. */
  commit(timeoutMs: number): Promise<boolean>;
}

export class NoteKeeper implements NoteKeeping {
  readonly holder: string;
  maxLength: number = MAX_NOTE_LENGTH;
  readonly #setup: NoteKeeperSetup;

  constructor(setup: NoteKeeperSetup) {
    this.#setup = setup;
    this.holder = setup.holder;
  }

  /** Starts reading the notes of the newly assigned partitions. */
  readNotes(): void {
    void this.#readNotes();
  }

  /** Commits a note that a record is waiting for. If that fails, the record proceeds without it. */
  commitNote(): void {
    void this.#setup.commit(NOTE_COMMIT_TIMEOUT_MS).then((isCommitted) => {
      if (!isCommitted) this.#setup.membership().buffer.allowUnnoted();
    });
  }

  /**
   * Returns true if a commit was refused because a note was too long. In that case it also lowers
   * `maxLength` to half that note's length, or to 0 if too little would remain. It warns only once.
   */
  shortenIfTooLarge(error: unknown, commits: readonly PartitionCommit[]): boolean {
    const longestLength = Math.max(...commits.map(({ metadata = "" }) => metadata.length));
    if (longestLength === 0 || !isMetadataTooLarge(error)) return false;
    const { topic, context } = this.#setup;
    if (this.maxLength === MAX_NOTE_LENGTH) {
      const message =
        `the broker rejected ${longestLength} bytes of commit metadata for '${topic}' as too ` +
        "large. The worker uses this metadata to list finished records and to count crashes. " +
        "With less room, a shutdown or a rebalance can repeat records, and crashes may not be " +
        `counted. Raise the broker's 'offset.metadata.max.bytes' to ${MAX_NOTE_LENGTH}`;
      context.emit({
        type: "warning",
        code: "promiseLimited",
        exception: "kafkaCommitMetadata",
        message,
      });
    }
    this.maxLength = longestLength < 2 * MIN_NOTE_LENGTH ? 0 : longestLength >> 1;
    return true;
  }

  /** Passes the stored notes to the buffer. If reads keep failing, it warns and passes none. */
  async #readNotes(): Promise<void> {
    const { topic, context, read, membership } = this.#setup;
    const { clock } = context;
    const { buffer, ended } = membership();
    const newPartitions = buffer.withUnreadNotes;
    const deadlineMs = clock.elapsed() + READ_TIMEOUT_MS;
    const timeoutError = (): Error => new Error("the request timed out");
    while (!ended.aborted) {
      try {
        return buffer.inherit(
          newPartitions,
          await withTimeout(READ_TIMEOUT_MS, clock, ended, read, timeoutError),
        );
      } catch (error) {
        await clock.sleep(READ_RETRY_INTERVAL_MS, ended);
        if (clock.elapsed() < deadlineMs || ended.aborted) continue;
        const message = `Cannot read the committed offsets of '${topic}': ${textOf(error)}; ` +
          "the worker may handle settled records again";
        context.emit({ type: "warning", code: "commitFailed", message });
        return buffer.inherit(newPartitions, []);
      }
    }
  }
}

/** Finds the broker's `OFFSET_METADATA_TOO_LARGE` error, which each client wraps differently. */
function isMetadataTooLarge(error: unknown): boolean {
  if (typeof error !== "object" || error === null) return false;
  const { cause, errors = [] } = error as { cause?: unknown; errors?: readonly unknown[] };
  return /metadata field .* too large/i.test(messageOf(error)) ||
    [cause, ...errors].some(isMetadataTooLarge);
}
