/**
 * Tells the operator of a redrive that some of its messages are jobs.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { RedriveItem } from "../../redrive/mod.ts";
import { jobsWith } from "../model/job_records.ts";
import { aside } from "../model/location.ts";
import { hasCompanion } from "../reading/timers.ts";

const NOTE =
  "Some are jobs. A redrive runs them whatever their state, and they stay failed until they start. " +
  "'bq jobs retry' runs only the failed ones, and makes them waiting at once.";

/** Returns no note where the companion cannot be read, because a redrive does not need it. */
export async function retryNotes(
  bq: BabelQueue,
  moved: readonly Pick<RedriveItem, "messageId" | "to">[],
  signal: AbortSignal | undefined,
): Promise<string[]> {
  if (moved.length === 0 || !hasCompanion(bq)) return [];
  const targets = new Map(moved.map(({ messageId, to }) => [messageId, to]));
  const jobs = await aside(bq, signal, () => jobsWith(bq, [...targets.keys()]));
  return jobs?.some(({ id, queue }) => targets.get(id) === queue) ? [NOTE] : [];
}
