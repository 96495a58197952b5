/**
 * Tracks messages as jobs. You can read a job's state, progress and result, cancel it, or make it
 * wait for other jobs. Jobs work on every broker, because their records are kept in the client's
 * _companion_, a store alongside the broker.
 *
 * @example Wait for a result
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { Jobs } from "@bq/core/jobs";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: true });
 * const jobs = new Jobs(bq);
 * jobs.handle("urn:babel:users:export", ({ user }) => ({ url: `/exports/${user}.zip` }));
 * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
 * await bq.consume({ waitMs: 0 });
 * assert.deepEqual(await jobs.result(id), { url: "/exports/7.zip" });
 * await bq.close();
 * ```
 *
 * @module
 */

export { Jobs } from "./jobs.ts";
export type { Job, JobId } from "./typed.ts";
export type {
  JobContext,
  JobHandleOptions,
  JobHandler,
  JobPart,
  JobPublishOptions,
  JobsOptions,
  JobState,
  JobStatus,
  JobWatchOptions,
} from "./types.ts";
