/**
 * Tells a misspelt queue from one without matching jobs. Like the lists of jobs, it needs no broker.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { rowsAt } from "../../companion/workers/reports.ts";
import { Records } from "../../jobs/records.ts";
import { clientOf } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import type { TraceOptions } from "./find.ts";
import { END_MS, JobScan } from "./job_scan.ts";
import { untilAborted } from "./timers.ts";
import { workersIn } from "./workers.ts";

/** A hint is worth so many records from each end: finished jobs lie at one, and unfinished ones at the other. */
const MAX_RECORDS = 1_000;

/**
 * Looks for queues among those of workers and jobs.
 *
 * @param bq A client with a companion.
 * @param named The queues in doubt.
 * @param options The queues that are known to be right, and a signal.
 * @returns A hint for each queue that it has not found, with the nearest name.
 * @internal Exported for the packages of this library.
 */
export async function jobQueueHints(
  bq: BabelQueue,
  named: readonly string[],
  { queues, signal }: Pick<TraceOptions, "queues" | "signal"> = {},
): Promise<readonly string[]> {
  const known = new Set(queues);
  const unknown = new Set(named.filter((queue) => !known.has(queue)));
  if (unknown.size === 0) return [];
  for await (const queue of queuesInUse(new Records(await linkOf(clientOf(bq))), signal)) {
    known.add(queue);
    unknown.delete(queue);
    if (unknown.size === 0) break;
  }
  return Array.from(unknown, (queue) => {
    const hint = `Found no worker and no job of '${queue}': it is idle, or its name is wrong.`;
    const near = nearest(queue, known);
    return near === undefined ? hint : `${hint} The nearest name is '${near}'.`;
  });
}

async function* queuesInUse(
  records: Records,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const rows = await untilAborted(rowsAt(records.link, records.now()), signal);
  yield* workersIn(rows).map(({ queue }) => queue);
  for (const backwards of [false, true]) {
    const scan = new JobScan(records, signal, MAX_RECORDS);
    for await (const page of scan.pages({ fromMs: records.now(), untilMs: END_MS, backwards })) {
      yield* new Set(page.flatMap(({ record }) => record?.queue ?? []));
    }
    if (!scan.isCut) return;
  }
}
