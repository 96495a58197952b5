/**
 * Reads a queue's _timers_ (delayed messages in the companion's store) for a plan, and finds the
 * planned ones again later.
 *
 * A plan remembers only a hash of each timer that it has selected. Its `apply` reads the timers
 * again and changes those whose hash it knows, so it skips any that have been replaced.
 *
 * @module
 */

import { encodeUtf8 } from "../../../core/text.ts";
import { plainName } from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import type { Link } from "../../companion/link.ts";
import { type ListedTimer, timerPages } from "../../companion/timer_changes.ts";
import { Records } from "../../jobs/record_store.ts";
import { batchSizeOf } from "../../redrive/batch.ts";
import type { DroppedJobs } from "./dropped_jobs.ts";
import { exportLine } from "../model/lines.ts";
import { digest, ParsedMessage } from "../model/message.ts";
import { findWaitingAncestors } from "./waiting_ancestors.ts";

export class PlannedTimers {
  readonly #bq: BabelQueue;
  readonly #hashes: Set<string>;

  constructor(bq: BabelQueue, hashes: Iterable<string> = []) {
    this.#bq = bq;
    this.#hashes = new Set(hashes);
  }

  get size(): number {
    return this.#hashes.size;
  }

  has(timer: ListedTimer): boolean {
    return this.#hashes.has(hashTimer(timer));
  }

  add(timer: ListedTimer): void {
    this.#hashes.add(hashTimer(timer));
  }

  copy(): PlannedTimers {
    return new PlannedTimers(this.#bq, this.#hashes);
  }

  /** Rereads the timers, and yields the message ids of those that were planned at its start. */
  async *messageIds(
    link: Link,
    queue: string,
    signal: AbortSignal | undefined,
  ): AsyncGenerator<string[]> {
    const unseen = this.copy();
    for await (const page of timerPages(link, queue, (timer) => unseen.#take(timer))) {
      signal?.throwIfAborted();
      yield this.#idsOf(page);
      if (unseen.size === 0) return;
    }
  }

  /**
   * Rereads the timers, and removes and yields the planned ones in batches, which may be empty.
   * Every batch comes from a fresh read, so that no batch is stale.
   */
  async *drain(queue: string, jobs: DroppedJobs, rate: number): AsyncGenerator<ListedTimer[]> {
    const take = (timer: ListedTimer): boolean => this.#take(timer);
    const link = await linkOf(this.#bq);
    const records = new Records(link);
    for await (const page of timerPages(link, queue, take, batchSizeOf(rate))) {
      // Failing a job can start its parent, so the parent's timer must be gone by then.
      const ancestors = jobs.failJobs && page.length > 0 && this.size > 0
        ? await findWaitingAncestors(records, [this.#idsOf(page)])
        : [];
      yield [...page, ...ancestors.flatMap(({ timer }) => timer ?? []).filter(take)];
      if (this.size === 0) return;
    }
  }

  /** Removes a timer, so that it is yielded only once. Returns false if it was not planned. */
  #take(timer: ListedTimer): boolean {
    return this.#hashes.delete(hashTimer(timer));
  }

  #idsOf(timers: readonly ListedTimer[]): string[] {
    return timers.map((timer) => toMessage(this.#bq, timer).id);
  }
}

/**
 * Yields each of a queue's timers once. A worker that claims a due timer moves it to a later
 * position in the store, where the scan could read it again, so the scan remembers due timers.
 */
export async function* scanTimers(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<ListedTimer> {
  plainName("queue", queue);
  const seenDueHashes = new Set<string>();
  const admitOnce = (timer: ListedTimer): boolean => {
    if (timer.dueAtMs > bq.internals.clock.now()) return true;
    const hash = hashTimer(timer);
    const wasSeen = seenDueHashes.has(hash);
    seenDueHashes.add(hash);
    return !wasSeen;
  };
  for await (const page of timerPages(await linkOf(bq), queue, admitOnce)) {
    signal?.throwIfAborted();
    yield* page;
  }
}

export function toMessage(bq: BabelQueue, timer: ListedTimer): ParsedMessage {
  return new ParsedMessage(timer.target, timer, bq.internals.limits);
}

export function toExportLines(bq: BabelQueue, timers: readonly ListedTimer[]): string[] {
  return timers.map((timer) => exportLine(toMessage(bq, timer), bq.transport.name));
}

/** Hashes a timer's id and version to 16 characters, so that a plan can hold a million of them. */
function hashTimer({ record: { id, version } }: ListedTimer): string {
  return digest([encodeUtf8(`${id} ${version}`)]);
}
