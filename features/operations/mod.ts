/**
 * Operator tools that work on every broker: browse queues, group and search dead letters, and
 * redrive, drop, edit, export or import them. Operations return data and print nothing. Those that
 * write return a _plan_: a preview that changes nothing until you call its `apply`.
 *
 * @example Send the failed orders of one shop again
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { groups, planRedrive } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders", onUnknownUrn: "dead_letter" });
 * for (const shop of [7, 8]) await bq.publish("urn:babel:orders:created", { shop });
 * await bq.consume({ waitMs: 0 });
 * assert.equal((await groups(bq, "orders.dlq")).groups[0]?.count, 2);
 *
 * const plan = await planRedrive(bq, "orders.dlq", { where: "urn:orders:* data.shop:7" });
 * assert.equal(plan.count, 1);
 * assert.equal((await plan.apply()).done, 1);
 * await bq.close();
 * ```
 *
 * @module
 */

export {
  exactNumber,
  getOwnMember,
  isContainer,
  isExactNumber,
  mapMembers,
  parseWithLiterals,
} from "../../core/exact_numbers.ts";
export { validateFittingIntegers } from "../../runtime/delivery/fit_integers.ts";
export { checkEnvelope, type EnvelopeFault } from "./model/check.ts";
export { withoutFrames } from "./model/frames.ts";
export { withParentNoted } from "./status/next_timer.ts";
export { diagnose } from "./status/diagnose.ts";
export { mergePatch } from "./changing/edit_data.ts";
export { FilterError } from "./filter/error.ts";
export type { Filter, FilterField, FilterOperator, FilterTerm, Where } from "./filter/fields.ts";
export { durationOf, momentOf } from "./filter/fields.ts";
export { parseFilter } from "./filter/parse.ts";
export {
  findMessages,
  type FindOptions,
  type FindResult,
  type FoundHandler,
  type PlaceKind,
  type SearchedPlace,
  type SearchGap,
  trace,
  type TraceOptions,
} from "./reading/find.ts";
export { type Group, groups, type GroupsOptions, type GroupsResult } from "./reading/groups.ts";
export { type ImportOptions, planImport } from "./changing/import.ts";
export { locate, type Location, locationOf } from "./model/location.ts";
export { type Look, lookCost } from "./reading/look.ts";
export type { FoundDeadLetter, FoundMessage } from "./model/message.ts";
export {
  type ApplyPauseOptions,
  type PauseOptions,
  type PausePlan,
  type PauseReport,
  planPause,
  planResume,
} from "./changing/pauses.ts";
export type { ApplyOptions, Plan, Progress, QueuePlan, Report } from "./model/plan.ts";
export type { QueueState, QueueStatus } from "./model/queue_status.ts";
export { exportMessages, search, type SearchOptions } from "./reading/search.ts";
export { type CountOptions, type QueueStats, stats, type StatsOptions } from "./reading/stats.ts";
export { type QueueWithStatus, statuses } from "./status/status.ts";
export { whyEmpty } from "./status/survey.ts";
export {
  type FoundTimer,
  hasCompanion,
  searchTimers,
  type TimedQueueStats,
} from "./reading/timers.ts";
export {
  exportTimers,
  planDropTimers,
  planRunSchedule,
  planSendTimers,
  type TimerOptions,
} from "./changing/timer_writers.ts";
export {
  barsOf,
  type FoundWorker,
  type QueueWork,
  workers,
  type WorkersOptions,
  type Workforce,
} from "./reading/workers.ts";
export {
  type DropOptions,
  type EditOptions,
  planDrop,
  planEdit,
  planRedrive,
  type PlanRedriveOptions,
  type WriterOptions,
} from "./changing/writers.ts";
export type { Finding } from "../../transports/kit/transport.ts";
export type { FoundJob } from "./model/job_records.ts";
export { jobQueueHints } from "./reading/job_queues.ts";
export { type JobSearch, searchJobs } from "./changing/job_search.ts";
export { cancelJob, findJob, findJobs, type JobDetails, listJobs } from "./changing/jobs.ts";
export { planRetryJobs } from "./changing/retry_jobs.ts";
export { planErase } from "./changing/erase/plan.ts";
export type {
  ApplyErasureOptions,
  EraseOptions,
  ErasureCount,
  ErasureGap,
  ErasureKind,
  ErasurePlan,
  ErasureProgress,
  ErasureReport,
  ErasureSummary,
} from "./model/erasure.ts";
