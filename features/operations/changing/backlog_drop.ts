/**
 * Drops messages from the line of a fair queue.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { batchSizeOf, keepRate } from "../../redrive/batch.ts";
import { entriesOf, type LineLook } from "../reading/backlog.ts";
import type { DroppedJobs } from "./dropped_jobs.ts";
import { exportLine } from "../model/lines.ts";
import { Examined } from "../model/message.ts";
import type { Write } from "../model/plan.ts";

/** One pass through a line. */
export interface LineDrop extends Pick<LineLook, "onUnread"> {
  /** The most messages to drop. */
  readonly max: number;
  /** Returns true for a message of the plan. */
  takes(message: Examined): boolean;
  readonly keep: ((lines: readonly string[]) => unknown) | undefined;
  readonly jobs: DroppedJobs;
}

/** Leaves out what a worker is sending, which would arrive all the same. */
export function dropFromLine(
  bq: BabelQueue,
  { max, takes, keep, jobs, onUnread }: LineDrop,
): Write {
  return async function* (source, rate, stop) {
    const { queue, clock } = source;
    let left = max;
    for await (const page of entriesOf(bq, queue, { signal: stop, onUnread })) {
      const chosen = page.filter(({ isLeaving }) => !isLeaving).flatMap(({ message, record }) => {
        const examined = new Examined(queue, message, bq.internals.limits);
        if (left === 0 || !takes(examined)) return [];
        left--;
        return [{ examined, record }];
      });
      while (chosen.length > 0 && !stop.aborted) {
        const [batch, startMs] = [chosen.splice(0, batchSizeOf(rate)), clock.elapsed()];
        const messages = batch.map(({ examined }) => examined);
        await keep?.(messages.map((message) => exportLine(message, bq.transport.name)));
        await dropTimers(await linkOf(bq), batch.map(({ record }) => record));
        yield { done: batch.length, failed: 0, errors: await jobs.end?.(messages) ?? [] };
        await keepRate(source, rate, batch.length, startMs, stop);
      }
      if (left === 0) return;
    }
  };
}
