/**
 * Commits in the background: one commit is in flight, and it covers all that is settled. Contract: K10.
 *
 * @module
 */

import { firstOf, type TransportContext, withTimeout } from "@bq/core/transport";
import type { TopicPartition } from "../client.ts";
import { textOf } from "../errors.ts";
import type { Membership } from "./membership.ts";
import type { NoteKeeper } from "./note_keeper.ts";

/** Interval between two tries of a commit, in milliseconds. */
const RETRY_INTERVAL_MS = 100;
/** Tries of a commit that covers no further record. */
const MAX_NOTE_TRIES = 3;
/** Time after which commits count as stalled, and nothing waits for them any more, in milliseconds. */
const STALL_TIMEOUT_MS = 15_000;

/** The commits of one member. They end with its membership. */
export class Committer {
  readonly #membership: Membership;
  readonly #topic: string;
  readonly #context: TransportContext;
  readonly #notes: NoteKeeper | undefined;
  /** Resolves when the next commit has succeeded. */
  #next: PromiseWithResolvers<void> | undefined;
  /** Start of the oldest try since the last success, in milliseconds of `Clock.elapsed`. */
  #tryingSinceMs: number | undefined;
  #running = false;
  /** The number of commits in a row that have failed. */
  #failures = 0;
  #paused = false;

  constructor(
    membership: Membership,
    topic: string,
    context: TransportContext,
    notes?: NoteKeeper,
  ) {
    this.#notes = notes;
    this.#membership = membership;
    this.#topic = topic;
    this.#context = context;
  }

  /** Commits what is settled, at once or after the commit that is in flight. */
  wake(): void {
    if (this.#running || this.#paused) return;
    this.#running = true;
    void this.#run();
  }

  /** Waits until all that is settled now is committed, unless commits stall: then it returns false. Never rejects. */
  async flush(timeoutMs: number = STALL_TIMEOUT_MS): Promise<boolean> {
    const { clock } = this.#context;
    const { ended, buffer } = this.#membership;
    if (ended.aborted || buffer.dueCommits().length === 0) return true;
    const triedMs = clock.elapsed() - (this.#tryingSinceMs ?? clock.elapsed());
    const leftMs = Math.min(timeoutMs, STALL_TIMEOUT_MS - triedMs);
    if (leftMs <= 0) return false;
    const { promise } = this.#next ??= Promise.withResolvers();
    this.wake();
    const committed = promise.then(() => true);
    return await withTimeout(leftMs, clock, ended, (over) => firstOf(committed, over, () => false));
  }

  /** Sends nothing until the member has joined again: meanwhile another member may get its partitions. */
  pauseUntil(joined: Promise<void>): void {
    this.#paused = true;
    void joined.then(() => {
      this.#paused = false;
      this.wake();
    });
  }

  /** Reports that a partition was given up before a commit covered its settled records. */
  warnOfUncommitted({ topic, partition }: TopicPartition, count: number): void {
    this.#warn(
      `Cannot commit ${count} settled records of partition ${partition} of '${topic}': the ` +
        "worker has given up the partition, and the group may handle them again",
    );
  }

  async #run(): Promise<void> {
    // The other settles of this tick join the commit.
    await undefined;
    const { clock } = this.#context;
    const { ended: signal, buffer } = this.#membership;
    while (!signal.aborted && !this.#paused) {
      const flushed = this.#next;
      this.#next = undefined;
      const due = buffer.dueCommits();
      this.#tryingSinceMs ??= clock.elapsed();
      const places = due.map(({ place }) => place);
      for (const commit of due) commit.sent();
      try {
        if (due.length > 0) await this.#membership.send(places);
        for (const commit of due) commit.succeeded();
      } catch (error) {
        if (!this.#notes?.shortens(error, places)) this.#failed(error);
        if (this.#failures < MAX_NOTE_TRIES || due.some(({ advances }) => advances)) {
          // Who has waited for this commit waits for the next one.
          flushed?.resolve((this.#next ??= Promise.withResolvers()).promise);
          await clock.sleep(RETRY_INTERVAL_MS, signal);
          continue;
        }
        for (const commit of due) commit.abandoned();
      }
      this.#tryingSinceMs = undefined;
      this.#failures = 0;
      flushed?.resolve();
      if (due.length === 0) break;
    }
    this.#running = false;
  }

  /** Reports the first failure in a row. */
  #failed(error: unknown): void {
    if (this.#membership.ended.aborted || this.#failures++ > 0) return;
    const topic = this.#topic;
    this.#warn(`Cannot commit offsets of '${topic}': ${textOf(error)}; the worker tries again`);
  }

  #warn(message: string): void {
    this.#context.emit({ type: "warning", code: "commitFailed", message });
  }
}
