/**
 * The public types of jobs.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { Outbox } from "../../outbox/mod.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { MessageOptions, PublishOptions } from "../../runtime/api/publish_options.ts";
import type { HandleOptions } from "../../runtime/api/router.ts";

/** The state of a job. The last three are final. */
export type JobState = "waiting" | "running" | "retrying" | "done" | "failed" | "cancelled";

/**
 * A snapshot of a job. It is plain JSON, except that `result` and `progress` contain a `bigint` where
 * the handler gave one beyond 2^53.
 */
export interface JobStatus<Result = unknown, Progress = unknown> {
  /** The job's id, which is `meta.id` of its message. */
  readonly id: string;
  /** The current state. A job that takes less than a quarter of a second often skips `running`. */
  readonly state: JobState;
  /** The number of the latest attempt. It is 0 for a job that has not started, cancelled or not. */
  readonly attempt: number;
  /** The last value that the handler passed to `ctx.progress`. */
  readonly progress?: Progress;
  /** The handler's return value, if the job is `done` or was `cancelled` too late to stop it. */
  readonly result?: Result;
  /**
   * The error of the last attempt, if the job is `retrying` or `failed`. If the job is `done`, it
   * says why the result could not be stored or decrypted.
   */
  readonly error?: { readonly name: string; readonly message: string };
  /**
   * For a job with `after`: how many parts it has, how many have ended, and how many of those have
   * failed. `failed` is missing if release 0.7.0 published the job.
   */
  readonly parts?: { readonly total: number; readonly ended: number; readonly failed?: number };
  /**
   * The time of the last change, in Unix milliseconds. A worker renews it every 30 s while the job
   * is `running`, so an older time on a running job indicates that its worker has died.
   */
  readonly updatedAtMs: number;
}

/** The context of a job's handler. Its `signal` is also aborted when the job is cancelled. */
export interface JobContext<Progress = unknown> extends HandlerContext {
  /**
   * Reports progress: any JSON value of up to 4 KiB. It is stored at most four times a second, in
   * the background. Any other value is ignored, with the warning `progressIgnored`.
   *
   * A job whose progress changes at least once in `stallAfterMs` is not reported as stalled.
   *
   * Progress reported after an abort can be stored too. Call `signal.throwIfAborted()` first, so
   * that the next run does not skip the work that the abort interrupted.
   *
   * @returns A promise that never rejects. Awaiting it is optional, but a CPU-bound handler should,
   *   so that the worker can store the progress and notice a cancel.
   */
  progress(value: Progress): Promise<void>;
  /**
   * The last progress of any earlier run of this job, so that the handler can resume. After a crash
   * it can be a quarter of a second old, so the steps after it must be safe to repeat.
   */
  readonly lastProgress?: Progress;
  /**
   * Reads the status of each part, in the order of `after`. All are `done`, unless the handler has
   * `allowFailedParts`, the publisher's `deadlineMs` has passed, or an operator has sent the job
   * early. A job without parts gets an empty list.
   *
   * Reading a done part's `result` throws `NonRetriableError` if the result could not be stored, or
   * if the part was skipped as a duplicate.
   */
  parts<Result = unknown>(): Promise<JobStatus<Result>[]>;
}

/**
 * Handles one job. The return value is the job's result: any JSON value of up to 1 MiB, which
 * may contain bigints. If the value cannot be stored, the job is still done, but
 * `Jobs.result` rejects.
 */
export type JobHandler<Data = JsonObject> = (data: Data, ctx: JobContext) => unknown;

/** Options of {@linkcode Jobs.handle}. */
export interface JobHandleOptions<Data = JsonObject, Progress = unknown> extends HandleOptions {
  /**
   * Runs before the handler, and returns the job's _parts_: up to 20,000 jobs, of 16 MiB in all.
   * The job then waits for them without a slot, and its handler runs once they are done. If the
   * list is empty, the handler runs at once. Parts may create parts of their own.
   *
   * It has the handler's timeout and retries, and may run again until its list is stored. It is not
   * called for a job that was published with parts.
   *
   * @default {undefined}
   */
  readonly after?: (
    data: Data,
    ctx: JobContext<Progress>,
  ) => readonly JobPart[] | PromiseLike<readonly JobPart[]>;
  /**
   * Runs the handler even if parts have failed, were cancelled or are unfinished at the deadline.
   * Without it, such a job fails, and its handler does not run.
   *
   * @default {false}
   */
  readonly allowFailedParts?: boolean;
}

/** Options of {@linkcode Jobs}. */
export interface JobsOptions {
  /**
   * How long a job's record is kept after the job is done, in milliseconds. After that, its status
   * and result are gone. Set it in the worker.
   *
   * @default {3600000}
   */
  readonly keepMs?: number;
  /**
   * How long a failed job's record is kept, in milliseconds, so that you can find and retry the job
   * later. Set it in the worker. If neither option is set, the id is free again after an hour.
   *
   * It does not apply to a job with `after` or to its parts. Those stay for seven days after the
   * job's deadline, which makes 14 days by default.
   *
   * @default {keepMs if that is set, or else seven days}
   */
  readonly keepFailedMs?: number;
  /**
   * The outbox for jobs that are published with the option `transaction`. Set it in every process
   * that reads or cancels such jobs too, so that it sees them before a relay has started them.
   *
   * @default {undefined}
   */
  readonly outbox?: Outbox;
}

/**
 * A job that another job, its parent, waits for. Its id is derived from the parent. It goes to
 * its parent's queue, unless it or its definition names one.
 */
export interface JobPart extends Omit<MessageOptions, "messageId" | "cancelable"> {
  /** The part's URN, or a definition whose schema `data` must satisfy. */
  readonly message:
    | string
    | MessageDefinition<never, unknown>
    | MessageDefinition<unknown, unknown>;
  /** The payload that the part's handler receives. */
  readonly data: unknown;
}

/** Options of {@linkcode Jobs.publish}. */
export interface JobPublishOptions extends Omit<PublishOptions, "cancelable"> {
  /**
   * The job's id, 1 to 100 visible ASCII characters. It makes the job unique across all queues: a
   * publish with the id of an unfinished job creates no second job. `restart` decides whether the
   * id may run again after its job has finished.
   *
   * @default {a new UUID}
   */
  readonly messageId?: string;
  /**
   * Up to 20,000 jobs, called _parts_, that are published together with this job. This job runs
   * when all of them are done, and fails if one fails. A worker can create the parts instead; see
   * {@linkcode JobHandleOptions}.
   *
   * @default {undefined}
   */
  readonly after?: readonly JobPart[];
  /**
   * How long a job with `after` waits for unfinished parts before it runs anyway, in milliseconds. It
   * counts from the publish, or from the first part's due time if no part would be due by then.
   * It never moves. Without it, the job fails six to seven days after the last activity among its
   * parts. Set it if other jobs can hold up all the parts for longer.
   *
   * @default {undefined}
   */
  readonly deadlineMs?: number;
  /**
   * When a job with this `messageId` may run again. An unfinished job is never published twice.
   *
   * - `true`: after it has failed or was cancelled.
   * - `"finished"`: also after it is done, like BullMQ's `jobId` with `removeOnComplete: true`.
   *   A publish while the job runs is dropped, unless the job commits it as its own next run. A
   *   `key` does not guarantee order.
   * - `false`: only after its record has expired.
   *
   * @default {true}
   */
  readonly restart?: boolean | "finished";
  /**
   * Your open database transaction, as for `outbox.publish`. The job is written to the outbox, and
   * exists only if you commit. An `OutboxRelay` then starts it. Needs the option `outbox` of
   * {@linkcode Jobs}, and excludes `key` and `after`. The value `undefined` is refused.
   *
   * @default {no transaction}
   */
  readonly transaction?: unknown;
}

/** Options of {@linkcode Jobs.watch} and {@linkcode Jobs.result}. */
export interface JobWatchOptions {
  /**
   * Stops the wait. It does not cancel the job.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * What to do while the id has no record. A message from `bq.publish` has none until it runs.
   *
   * @default {"throw"}
   */
  readonly ifUnknown?: "throw" | "wait";
}
