/**
 * Compares the timers of an import with the companion's store, to warn about those that cannot be
 * stored.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { findBlockedTimers, MAX_IDS_PER_FIND } from "../../companion/timer_restores.ts";
import { tryOptionalQuery } from "../model/location.ts";
import type { ParsedMessage } from "../model/message.ts";
import { type ImportedTimer, toImportedTimer } from "./restored_jobs.ts";

/** Returns the text about blocked timers, for both the plan's warning and the report's error. */
export function describeBlockedTimers(count: number): string {
  return `Cannot import ${count} of the cancelable timers, because their ids are in use on ` +
    "another queue. To move timers, first drop them with 'bq timers drop --keep', and then " +
    "import the kept file";
}

/** Checks a plan's timers in batches. If the store does not answer, the plan has no warnings. */
export class TimerReview {
  readonly #bq: BabelQueue;
  readonly #signal: AbortSignal | undefined;
  readonly #unchecked: ImportedTimer[] = [];
  #isStoreReachable = true;
  #blockedCount = 0;

  constructor(bq: BabelQueue, signal: AbortSignal | undefined) {
    this.#bq = bq;
    this.#signal = signal;
  }

  /** True if the caller should call `checkBatch` before it adds more timers. */
  get isBatchFull(): boolean {
    return this.#unchecked.length >= MAX_IDS_PER_FIND;
  }

  add(timer: ParsedMessage): void {
    this.#unchecked.push(toImportedTimer(timer));
  }

  async checkBatch(): Promise<void> {
    const timers = this.#unchecked.splice(0);
    if (timers.length === 0 || !this.#isStoreReachable) return;
    const blocked = await tryOptionalQuery(
      this.#bq,
      this.#signal,
      async () => await findBlockedTimers(await linkOf(this.#bq), timers),
    );
    this.#isStoreReachable = blocked !== undefined;
    this.#blockedCount += blocked?.length ?? 0;
  }

  /** Checks the remaining timers, and returns the warnings about all of them. */
  async result(): Promise<string[]> {
    await this.checkBatch();
    return this.#blockedCount > 0 ? [`${describeBlockedTimers(this.#blockedCount)}.`] : [];
  }
}
