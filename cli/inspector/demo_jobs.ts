/**
 * Adds tracked jobs to the shop of `bq demo`, so that the inspector has one in every state to show.
 *
 * @module
 */

import { type BabelQueue, NonRetriableError, systemClock } from "@bq/core";
import { Jobs } from "@bq/core/jobs";

const EXPORT = "urn:shop:exports:orders";
const UPLOAD = "urn:shop:exports:upload";
const DAY_MS = 86_400_000;
const ROWS = 12_000;
const queue = "exports";

/** Registers the handlers, and leaves a job in each state except `running`. */
export async function addJobs(bq: BabelQueue, stop: AbortSignal): Promise<Jobs> {
  const jobs = new Jobs(bq, { keepMs: DAY_MS });
  jobs.handle(EXPORT, async ({ format, rows }, ctx) => {
    if (format !== "csv") throw new NonRetriableError(`Unknown format '${format}': use csv`);
    for (let done = 0; done < Number(rows) && !stop.aborted && !ctx.signal.aborted; done += 100) {
      ctx.progress({ rows: done, of: rows });
      await systemClock.sleep(500, stop);
    }
  });
  jobs.handle(UPLOAD, () => {
    throw new Error("The accountant's server answered 503");
  }, { retry: { baseMs: DAY_MS, maxMs: DAY_MS } });

  const data = { format: "csv", rows: 0 };
  await jobs.publish(EXPORT, data, { queue, messageId: "export-shop-1" });
  await jobs.publish(EXPORT, { ...data, format: "xls" }, { queue, messageId: "export-shop-2" });
  await jobs.publish(UPLOAD, { shop: 1 }, { queue, messageId: "upload-shop-1" });
  for (const messageId of ["export-shop-3", "export-shop-4"]) {
    await jobs.publish(EXPORT, data, { queue, messageId, delayMs: DAY_MS });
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
  for (let number = 1; !signal.aborted; number++) {
    const messageId = `export-all-${number}`;
    await jobs.publish(EXPORT, { format: "csv", rows: ROWS }, { queue, messageId });
    // `result` rejects if a visitor cancels the job. The next export starts either way.
    await jobs.result(messageId, { signal }).catch(() => {});
  }
}
