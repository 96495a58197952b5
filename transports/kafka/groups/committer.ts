/**
 * Commits in the background: one commit is in flight, and it covers all that is settled. Contract: K10.
 *
 * @module
 */

import { firstOf, type TransportContext, withTimeout } from "@bq/core/transport";
import type { TopicPartition } from "../client.ts";
import { textOf } from "../errors.ts";
import type { Membership } from "./membership.ts";

/** Interval between two tries of a commit, in milliseconds. */
const RETRY_INTERVAL_MS = 100;
/** Time after which commits count as stalled, and nothing waits for them any more, in milliseconds. */
const STALL_TIMEOUT_MS = 15_000;

/** The commits of one member. They end with its membership. */
export class Committer {
  readonly #membership: Membership;
  readonly #topic: string;
  readonly #context: TransportContext;
  /** Resolves when the next commit has succeeded. */
  #next: PromiseWithResolvers<void> | undefined;
  /** Start of the oldest try since the last success, in milliseconds of `Clock.elapsed`. */
  #tryingSinceMs: number | undefined;
  #running = false;
  #warned = false;
  #paused = false;

  constructor(membership: Membership, topic: string, context: TransportContext) {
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

  /** Waits until all that is settled now is committed, unless commits stall. Never rejects. */
  async flush(timeoutMs: number = STALL_TIMEOUT_MS): Promise<void> {
    const { clock } = this.#context;
    const { ended, receiving } = this.#membership;
    if (ended.aborted || receiving.dueCommits().length === 0) return;
    const triedMs = clock.elapsed() - (this.#tryingSinceMs ?? clock.elapsed());
    const leftMs = Math.min(timeoutMs, STALL_TIMEOUT_MS - triedMs);
    if (leftMs <= 0) return;
    const { promise } = this.#next ??= Promise.withResolvers();
    this.wake();
    await withTimeout(leftMs, clock, ended, (over) => firstOf(promise, over, () => {}));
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
  gaveUp({ topic, partition }: TopicPartition, count: number): void {
    this.#warn(
      `Cannot commit ${count} settled records of partition ${partition} of '${topic}': ` +
        "the worker has given it up, and the group may handle them again",
    );
  }

  async #run(): Promise<void> {
    // The other settles of this tick join the commit.
    await undefined;
    const { clock } = this.#context;
    const { ended: signal, receiving } = this.#membership;
    while (!signal.aborted && !this.#paused) {
      const flushed = this.#next;
      this.#next = undefined;
      const due = receiving.dueCommits();
      this.#tryingSinceMs ??= clock.elapsed();
      try {
        if (due.length > 0) await this.#membership.send(due.map(({ place }) => place));
      } catch (error) {
        this.#failed(error, flushed);
        await clock.sleep(RETRY_INTERVAL_MS, signal);
        continue;
      }
      this.#tryingSinceMs = undefined;
      this.#warned = false;
      for (const commit of due) commit.succeeded();
      flushed?.resolve();
      if (due.length === 0) break;
    }
    this.#running = false;
  }

  /** Reports the first failure in a row. Who has waited for this commit waits for the next one. */
  #failed(error: unknown, flushed: PromiseWithResolvers<void> | undefined): void {
    if (this.#membership.ended.aborted) return;
    flushed?.resolve((this.#next ??= Promise.withResolvers()).promise);
    if (this.#warned) return;
    this.#warned = true;
    const topic = this.#topic;
    this.#warn(`Cannot commit offsets of '${topic}': ${textOf(error)}; the worker tries again`);
  }

  #warn(message: string): void {
    this.#context.emit({ type: "warning", code: "commitFailed", message });
  }
}
