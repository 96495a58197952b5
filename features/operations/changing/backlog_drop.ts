/**
 * Drops messages from a fair queue's _line_: the backlog that the queue keeps as timers in the
 * companion (the store alongside the broker). `plan_write.ts` calls this when it applies a drop.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { batchSizeOf, throttle } from "../../redrive/batch.ts";
import { type LineReadOptions, readLineEntries } from "../reading/backlog.ts";
import type { DroppedJobs } from "./dropped_jobs.ts";
import { exportLine } from "../model/lines.ts";
import { ParsedMessage } from "../model/message.ts";
import type { Write } from "../model/plan.ts";

export interface LineDropOptions extends Pick<LineReadOptions, "onUnread"> {
  /** Maximum number of messages to drop. */
  readonly max: number;
  /** Returns true if the plan includes the message. Each planned message matches only once. */
  takeIfPlanned(message: ParsedMessage): boolean;
  /** Saves a batch, in the export format, before the batch is removed. */
  readonly keep: ((lines: readonly string[]) => unknown) | undefined;
  readonly jobs: DroppedJobs;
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
    let remaining = max;
    for await (const page of readLineEntries(bq, queue, { signal: stop, onUnread })) {
      const toDrop = page.filter(({ isLeaving }) => !isLeaving).flatMap(({ message, record }) => {
        const examined = new ParsedMessage(queue, message, bq.internals.limits);
        if (remaining === 0 || !takeIfPlanned(examined)) return [];
        remaining--;
        return [{ examined, record }];
      });
      while (toDrop.length > 0 && !stop.aborted) {
        const [batch, startMs] = [toDrop.splice(0, batchSizeOf(rate)), clock.elapsed()];
        const messages = batch.map(({ examined }) => examined);
        await saveExport?.(messages.map((message) => exportLine(message, bq.transport.name)));
        await dropTimers(await linkOf(bq), batch.map(({ record }) => record));
        yield { done: batch.length, failed: 0, errors: await jobs.failJobs?.(messages) ?? [] };
        await throttle(source, rate, batch.length, startMs, stop);
      }
      if (remaining === 0) return;
    }
  };
}
