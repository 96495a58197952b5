/**
 * Adds tracked jobs to the shop of `bq demo`, so that the inspector can show a job in every state.
 *
 * @module
 */

import { type BabelQueue, NonRetriableError, systemClock } from "@bq/core";
import { Jobs } from "@bq/core/jobs";

const EXPORT_URN = "urn:shop:exports:orders";
const UPLOAD_URN = "urn:shop:exports:upload";
const DAY_MS = 86_400_000;
const ROWS_PER_EXPORT = 12_000;
const queue = "exports";

/** Registers the handlers, and leaves a job in each state except `running`. */
export async function addJobs(bq: BabelQueue, signal: AbortSignal): Promise<Jobs> {
  const jobs = new Jobs(bq, { keepMs: DAY_MS });
  jobs.handle(EXPORT_URN, async ({ format, rows }, ctx) => {
    if (format !== "csv") throw new NonRetriableError(`Unknown format '${format}': use csv`);
    for (let done = 0; done < Number(rows) && !signal.aborted && !ctx.signal.aborted; done += 100) {
      ctx.progress({ rows: done, of: rows });
      await systemClock.sleep(500, signal);
    }
  });
  jobs.handle(UPLOAD_URN, () => {
    throw new Error("The accountant's server answered 503");
  }, { retry: { baseMs: DAY_MS, maxMs: DAY_MS } });

  // In order: a job that succeeds, one that fails, one that waits a day for its retry, and two that
  // are delayed, of which the second is cancelled.
  const data = { format: "csv", rows: 0 };
  await jobs.publish(EXPORT_URN, data, { queue, messageId: "export-shop-1" });
  await jobs.publish(EXPORT_URN, { ...data, format: "xls" }, { queue, messageId: "export-shop-2" });
  await jobs.publish(UPLOAD_URN, { shop: 1 }, { queue, messageId: "upload-shop-1" });
  for (const messageId of ["export-shop-3", "export-shop-4"]) {
    await jobs.publish(EXPORT_URN, data, { queue, messageId, delayMs: DAY_MS });
  }
  await jobs.cancel("export-shop-4");
  await bq.consume({ queue, waitMs: 0 });
  return jobs;
}

/** Keeps one export running until the signal aborts. */
export async function runJobs(bq: BabelQueue, jobs: Jobs, signal: AbortSignal): Promise<void> {
  await Promise.all([
    bq.run({ queues: [queue], concurrency: 2, signal }),
    publishExports(jobs, signal),
  ]);
}

async function publishExports(jobs: Jobs, signal: AbortSignal): Promise<void> {
  for (let exportNumber = 1; !signal.aborted; exportNumber++) {
    const messageId = `export-all-${exportNumber}`;
    await jobs.publish(EXPORT_URN, { format: "csv", rows: ROWS_PER_EXPORT }, { queue, messageId });
    // `result` rejects if a visitor cancels the job. The next export starts either way.
    await jobs.result(messageId, { signal }).catch(() => {});
  }
}
