/**
 * Helps `bq jobs` tell a misspelled queue name from a queue that has no matching jobs. Like the job
 * listings, it reads only the companion store and needs no broker.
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

/**
 * Maximum number of job records read from each end of the store, since a hint is not worth a full
 * scan. Records are ordered by expiry, so finished jobs are at one end and unfinished at the other.
 */
const MAX_RECORDS_PER_END = 1_000;

/**
 * Checks queue names against the queues that workers and jobs use.
 *
 * @param bq A client with a companion.
 * @param named The queue names to check.
 * @param options Queue names that are known to be correct, and an abort signal.
 * @returns A hint for each name that was not found, which suggests a similar name if there is one.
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
    const similarName = nearest(queue, known);
    return similarName === undefined ? hint : `${hint} The nearest name is '${similarName}'.`;
  });
}

async function* queuesInUse(
  records: Records,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const rows = await untilAborted(rowsAt(records.link, records.now()), signal);
  yield* workersIn(rows).map(({ queue }) => queue);
  for (const backwards of [false, true]) {
    const scan = new JobScan(records, signal, MAX_RECORDS_PER_END);
    for await (const page of scan.pages({ fromMs: records.now(), untilMs: END_MS, backwards })) {
      yield* new Set(page.flatMap(({ record }) => record?.queue ?? []));
    }
    if (!scan.isCut) return; // The scan has covered every record.
  }
}
