/**
 * Helps `bq jobs` tell a misspelled queue name from a queue that has no matching jobs. Like the job
 * listings, it reads only the companion store and needs no broker.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { readWorkerRows } from "../../companion/workers/reports.ts";
import { Records } from "../../jobs/record_store.ts";
import { requireClient } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import type { TraceOptions } from "./find.ts";
import { END_MS, JobScan } from "./job_scan.ts";
import { untilAborted } from "./timers.ts";
import { workersIn } from "./workers.ts";

/**
 * Job records are ordered by expiry, with finished jobs at one end and unfinished at the other.
 * A hint is not worth a full scan, so at most this many records are read from each end.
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
  const knownQueues = new Set(queues);
  const unknownQueues = new Set(named.filter((queue) => !knownQueues.has(queue)));
  if (unknownQueues.size === 0) return [];
  for await (const queue of queuesInUse(new Records(await linkOf(requireClient(bq))), signal)) {
    knownQueues.add(queue);
    unknownQueues.delete(queue);
    if (unknownQueues.size === 0) break;
  }
  return Array.from(unknownQueues, (queue) => {
    const hint =
      `Found no workers or jobs for '${queue}': the queue is idle, or its name is wrong.`;
    const similarName = nearest(queue, knownQueues);
    return similarName === undefined ? hint : `${hint} The nearest name is '${similarName}'.`;
  });
}

/** Yields the queues of live workers, then those of sampled job records. Names may repeat. */
async function* queuesInUse(
  records: Records,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const workerReports = await untilAborted(readWorkerRows(records.link, records.now()), signal);
  yield* workersIn(workerReports).map(({ queue }) => queue);
  for (const backwards of [false, true]) {
    const scan = new JobScan(records, signal, MAX_RECORDS_PER_END);
    for await (const page of scan.pages({ fromMs: records.now(), untilMs: END_MS, backwards })) {
      yield* new Set(page.flatMap(({ record }) => record?.queue ?? []));
    }
    if (!scan.isTruncated) return; // The scan has covered every record.
  }
}
