/**
 * Compares the timers of an import with the companion's store, to warn about those that cannot be
 * stored or would run late.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { findBlockedTimers, MAX_IDS_PER_FIND } from "../../companion/timer_changes.ts";
import { tryOptionalQuery } from "../model/location.ts";
import type { ParsedMessage } from "../model/message.ts";
import { findDroppedParents, type ImportedTimer, toImportedTimer } from "./restored_jobs.ts";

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
  #parentCount = 0;
  #firstParent: ImportedTimer | undefined;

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
    const found = await tryOptionalQuery(this.#bq, this.#signal, async () => {
      const link = await linkOf(this.#bq);
      return await Promise.all([findBlockedTimers(link, timers), findDroppedParents(link, timers)]);
    });
    this.#isStoreReachable = found !== undefined;
    if (found === undefined) return;
    const [blocked, parents] = found;
    this.#blockedCount += blocked.length;
    this.#parentCount += parents.length;
    this.#firstParent ??= parents[0];
  }

  /** Checks the remaining timers, and returns the warnings about all of them. */
  async result(): Promise<string[]> {
    await this.checkBatch();
    const warnings: string[] = [];
    if (this.#blockedCount > 0) warnings.push(`${describeBlockedTimers(this.#blockedCount)}.`);
    if (this.#firstParent !== undefined) {
      const { queue, messageId } = this.#firstParent;
      warnings.push(
        "A dropped parent job stays 'failed' after an import, and does not start until its " +
          `deadline. This affects ${this.#parentCount} of the plan's timers. Once a parent's ` +
          `parts have finished, start it yourself, as in 'bq timers now ${queue} ${messageId}'.`,
      );
    }
    return warnings;
  }
}
