/**
 * Commits a worker's offsets in the background, so that the next record does not wait for a commit.
 * At most one commit is in flight at a time, and it covers every settled record. Contract: K10.
 *
 * A commit may also carry a _note_: metadata for the partition's next owner (`commit_note.ts`). A
 * failed commit that covers newly settled records is retried until the membership ends. A commit
 * that only updates the note is abandoned after a few attempts.
 *
 * @module
 */

import { raceAbort, type TransportContext, withTimeout } from "@bq/core/transport";
import type { TopicPartition } from "../client.ts";
import { textOf } from "../errors.ts";
import type { Membership } from "./membership.ts";
import type { NoteKeeper } from "./note_keeper.ts";

const RETRY_INTERVAL_MS = 100;
const MAX_NOTE_ONLY_ATTEMPTS = 3;
/**
 * A commit that has not succeeded after this long has _stalled_, and `flush` stops waiting.
 * Stopping a worker during an outage can therefore take this long.
 */
const STALL_TIMEOUT_MS = 15_000;

/** The commit loop of one group member. It stops when the membership ends. */
export class Committer {
  readonly #membership: Membership;
  readonly #topic: string;
  readonly #context: TransportContext;
  readonly #noteKeeper: NoteKeeper | undefined;
  /** The `flush` calls that wait for a commit to succeed or be abandoned, oldest first. */
  readonly #flushWaiters: (() => void)[] = [];
  /** When the current commit was first attempted, by `Clock.elapsed`. Retries do not reset it. */
  #firstAttemptAtMs: number | undefined;
  #isRunning = false;
  #consecutiveFailures = 0;
  #isPaused = false;

  constructor(
    membership: Membership,
    topic: string,
    context: TransportContext,
    noteKeeper?: NoteKeeper,
  ) {
    this.#noteKeeper = noteKeeper;
    this.#membership = membership;
    this.#topic = topic;
    this.#context = context;
  }

  /** Starts the commit loop unless it is running or paused. Call it when a commit may be due. */
  wake(): void {
    if (this.#isRunning || this.#isPaused) return;
    this.#isRunning = true;
    void this.#runCommitLoop();
  }

  /**
   * Waits until everything that is settled now has been committed. Returns false if `timeoutMs`
   * passes, commits stall or the membership ends during the wait. Never rejects.
   */
  async flush(timeoutMs: number = STALL_TIMEOUT_MS): Promise<boolean> {
    const { clock } = this.#context;
    const { ended, buffer } = this.#membership;
    if (ended.aborted || buffer.dueCommits().length === 0) return true;
    const sinceFirstAttemptMs = clock.elapsed() - (this.#firstAttemptAtMs ?? clock.elapsed());
    const waitMs = Math.min(timeoutMs, STALL_TIMEOUT_MS - sinceFirstAttemptMs);
    if (waitMs <= 0) return false;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#flushWaiters.push(resolve);
    this.wake();
    const committed = promise.then(() => true);
    return await withTimeout(
      waitMs,
      clock,
      ended,
      (stop) => raceAbort(committed, stop, () => false),
    );
  }

  /** Sends no commits until the member has rejoined, because its partitions may be reassigned. */
  pauseUntil(joined: Promise<void>): void {
    this.#isPaused = true;
    void joined.then(() => {
      this.#isPaused = false;
      this.wake();
    });
  }

  /** Warns that a partition was given up before its settled records were committed. */
  warnOfUncommitted({ topic, partition }: TopicPartition, count: number): void {
    this.#warn(
      `Cannot commit ${count} settled records of partition ${partition} of '${topic}': the ` +
        "worker no longer owns the partition, so the group may handle these records again",
    );
  }

  async #runCommitLoop(): Promise<void> {
    // Yield, so that the other records that settle in this tick are part of the same commit.
    await undefined;
    const { clock } = this.#context;
    const { ended, buffer } = this.#membership;
    while (!ended.aborted && !this.#isPaused) {
      // A `flush` that is called during this attempt must wait for the next one.
      const coveredWaiterCount = this.#flushWaiters.length;
      const dueCommits = buffer.dueCommits();
      this.#firstAttemptAtMs ??= clock.elapsed();
      const offsets = dueCommits.map(({ commit }) => commit);
      for (const commit of dueCommits) commit.sent();
      try {
        if (dueCommits.length > 0) await this.#membership.send(offsets);
        for (const commit of dueCommits) commit.succeeded();
      } catch (error) {
        // If the broker refused the note as too long, `shortenIfTooLarge` lowers the limit for later notes
        // and returns true. That does not count as a failure.
        const wasShortened = this.#noteKeeper?.shortenIfTooLarge(error, offsets);
        if (!wasShortened) this.#recordFailure(error);
        // `advances` is true if the commit covers newly settled records.
        if (
          this.#consecutiveFailures < MAX_NOTE_ONLY_ATTEMPTS ||
          dueCommits.some(({ advances }) => advances)
        ) {
          await clock.sleep(RETRY_INTERVAL_MS, ended);
          continue;
        }
        for (const commit of dueCommits) commit.abandoned();
      }
      this.#firstAttemptAtMs = undefined;
      this.#consecutiveFailures = 0;
      const coveredWaiters = this.#flushWaiters.splice(0, coveredWaiterCount);
      for (const resolve of coveredWaiters) resolve();
      if (dueCommits.length === 0) break;
    }
    this.#isRunning = false;
  }

  /** Counts a failure, and warns if it is the first in a row. */
  #recordFailure(error: unknown): void {
    if (this.#membership.ended.aborted) return;
    this.#consecutiveFailures++;
    if (this.#consecutiveFailures > 1) return;
    const topic = this.#topic;
    this.#warn(`Cannot commit offsets of '${topic}': ${textOf(error)}; the worker will retry`);
  }

  #warn(message: string): void {
    this.#context.emit({ type: "warning", code: "commitFailed", message });
  }
}
