/**
 * Reads the notes of the commits of a worker's new partitions, and keeps its own within the broker's limit.
 *
 * @module
 */

import { messageOf, type TransportContext, withTimeout } from "@bq/core/transport";
import type { PartitionCommit } from "../client.ts";
import { textOf } from "../errors.ts";
import { MAX_NOTE_LENGTH } from "./commit_note.ts";
import type { Membership } from "./membership.ts";
import type { NoteKeeping } from "./received.ts";

/** Time for which a partition waits for its last commit, and the interval between two tries, in milliseconds. */
const READ_TIMEOUT_MS = 10_000;
const RETRY_INTERVAL_MS = 200;
/** Time for which a record waits for the commit that notes it, in milliseconds. */
const NOTE_TIMEOUT_MS = 1_000;
/** A limit below this length leaves no room for a note. */
const MIN_NOTE_LENGTH = 128;

/** The collaborators of a {@linkcode NoteKeeper}. */
export interface NoteKeeperSetup {
  readonly holder: string;
  readonly topic: string;
  readonly context: TransportContext;
  membership(): Membership;
  /** Reads the commits of the group. */
  read(): Promise<readonly PartitionCommit[]>;
  /** Commits what is due, and waits for it at most that many milliseconds. Never rejects. */
  commit(timeoutMs: number): Promise<boolean>;
}

/** The notes of one subscription. */
export class NoteKeeper implements NoteKeeping {
  readonly holder: string;
  maxLength: number = MAX_NOTE_LENGTH;
  readonly #setup: NoteKeeperSetup;

  constructor(setup: NoteKeeperSetup) {
    this.#setup = setup;
    this.holder = setup.holder;
  }

  unread(): void {
    void this.#read();
  }

  requested(): void {
    void this.#setup.commit(NOTE_TIMEOUT_MS).then((isCommitted) => {
      if (!isCommitted) this.#setup.membership().buffer.allowUnnoted();
    });
  }

  /** Returns true when a commit was refused for the length of a note. The next notes are shorter then. */
  shortens(error: unknown, refused: readonly PartitionCommit[]): boolean {
    const length = Math.max(...refused.map(({ metadata = "" }) => metadata.length));
    if (length === 0 || !isTooLarge(error)) return false;
    const { topic, context } = this.#setup;
    if (this.maxLength === MAX_NOTE_LENGTH) {
      const message =
        `the broker refuses ${length} bytes of metadata in a commit of '${topic}', so a stop or a ` +
        `rebalance can repeat records, and crashes may not be counted; set 'offset.metadata.max.bytes' to ${MAX_NOTE_LENGTH}`;
      context.emit({
        type: "warning",
        code: "promiseLimited",
        exception: "kafkaCommitMetadata",
        message,
      });
    }
    this.maxLength = length < 2 * MIN_NOTE_LENGTH ? 0 : length >> 1;
    return true;
  }

  /** Without the notes a partition still goes on, from its commit. */
  async #read(): Promise<void> {
    const { topic, context, read, membership } = this.#setup;
    const { clock } = context;
    const { buffer, ended } = membership();
    const states = buffer.unread;
    const endMs = clock.elapsed() + READ_TIMEOUT_MS;
    const late = (): Error => new Error("no answer in time");
    while (!ended.aborted) {
      try {
        return buffer.inherit(
          states,
          await withTimeout(READ_TIMEOUT_MS, clock, ended, read, late),
        );
      } catch (error) {
        await clock.sleep(RETRY_INTERVAL_MS, ended);
        if (clock.elapsed() < endMs || ended.aborted) continue;
        const message = `Cannot read the commits of '${topic}': ${textOf(error)}; ` +
          "the worker may handle settled records again";
        context.emit({ type: "warning", code: "commitFailed", message });
        return buffer.inherit(states, []);
      }
    }
  }
}

/** Both clients wrap the broker's `OFFSET_METADATA_TOO_LARGE`, each in its own way. */
function isTooLarge(error: unknown): boolean {
  if (typeof error !== "object" || error === null) return false;
  const { cause, errors = [] } = error as { cause?: unknown; errors?: readonly unknown[] };
  return /metadata field .* too large/i.test(messageOf(error)) ||
    [cause, ...errors].some(isTooLarge);
}
