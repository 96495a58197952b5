/**
 * Drops messages from a fair queue's _line_: the backlog that the queue keeps as timers in the
 * companion (the store alongside the broker). `plan_write.ts` calls this when it applies a drop.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import type { StoredTimer } from "../../companion/store/store.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { batchSizeOf, throttle } from "../../redrive/batch.ts";
import { type LineReadOptions, readLineEntries } from "../reading/backlog.ts";
import type { DroppedJobs } from "./dropped_jobs.ts";
import { exportLine } from "../model/lines.ts";
import { ParsedMessage } from "../model/message.ts";
import type { Write } from "../model/plan.ts";

export interface LineDropOptions extends Pick<LineReadOptions, "onUnread"> {
  readonly max: number;
  /** Returns true if the plan includes the message. Each planned message matches only once. */
  takeIfPlanned(message: ParsedMessage): boolean;
  /** Saves a batch, in the export format, before the batch is removed. */
  readonly keep: ((lines: readonly string[]) => unknown) | undefined;
  readonly jobs: DroppedJobs;
}

interface Planned {
  readonly examined: ParsedMessage;
  readonly record: StoredTimer;
}

/**
 * Creates the step that applies a drop to the backlog. It skips messages that a worker is already
 * sending to the broker (`isLeaving`), because removing their timers would not stop them.
 */
export function dropFromFairBacklog(
  bq: BabelQueue,
  { max, takeIfPlanned, keep: saveExport, jobs, onUnread }: LineDropOptions,
): Write {
  return async function* (source, rate, stop) {
    const { queue, clock } = source;
    // The cursor of the last entry that was examined. The next batch is read from there.
    let after: string | undefined;

    /** Reads afresh for each batch, because workers send entries while the rate holds the drop up. */
    const readBatch = async (size: number): Promise<Planned[]> => {
      const batch: Planned[] = [];
      for await (const page of readLineEntries(bq, queue, { signal: stop, onUnread, after })) {
        for (const { message, record, isLeaving } of page) {
          after = message.cursor;
          const examined = new ParsedMessage(queue, message, bq.internals.limits);
          if (!isLeaving && takeIfPlanned(examined)) batch.push({ examined, record });
          if (batch.length === size) break;
        }
        // A batch comes from one page, so it may be smaller than `size`.
        if (batch.length > 0) break;
      }
      return batch;
    };

    for (let remaining = max; remaining > 0 && !stop.aborted;) {
      const startMs = clock.elapsed();
      const batch = await readBatch(Math.min(batchSizeOf(rate), remaining));
      if (batch.length === 0) return;
      remaining -= batch.length;
      const messages = batch.map(({ examined }) => examined);
      await saveExport?.(messages.map((message) => exportLine(message, bq.transport.name)));
      await dropTimers(await linkOf(bq), batch.map(({ record }) => record));
      yield { done: batch.length, failed: 0, errors: await jobs.failJobs?.(messages) ?? [] };
      await throttle(source, rate, batch.length, startMs, stop);
    }
  };
}
