/**
 * The public types of jobs.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { MessageOptions, PublishOptions } from "../../runtime/api/publish_options.ts";

/** The state of a job. The last three are final. */
export type JobState = "waiting" | "running" | "retrying" | "done" | "failed" | "cancelled";

/** What is known of a job. It is plain JSON, so it can be sent to a browser as it is. */
export interface JobStatus<Result = unknown, Progress = unknown> {
  /** `meta.id` of its message. */
  readonly id: string;
  /** Its state. A job that takes less than a quarter of a second never shows `running`. */
  readonly state: JobState;
  /** The number of its latest attempt; 0 before the first, also when it was cancelled then. */
  readonly attempt: number;
  /** The last value that its handler gave to `ctx.progress`. */
  readonly progress?: Progress;
  /** The value that its handler returned, once it is `done`. A `cancelled` job has one if the cancel came too late. */
  readonly result?: Result;
  /** The error of its last attempt, while it is `retrying` and when it has `failed`. */
  readonly error?: { readonly name: string; readonly message: string };
  /**
   * For a job with `after`: the number of its parts, of those that have ended, and of those among
   * them that have failed. A job that 0.7.0 has published lacks `failed`.
   */
  readonly parts?: { readonly total: number; readonly ended: number; readonly failed?: number };
  /**
   * The time of the last change, in Unix milliseconds. A worker renews it every 30 s while the job
   * is `running`, so an older one shows a worker that has died.
   */
  readonly updatedAtMs: number;
}

/** The context of a job's handler. Its `signal` is also aborted when the job is cancelled. */
export interface JobContext<Progress = unknown> extends HandlerContext {
  /**
   * Reports progress: any JSON value of up to 4 KiB. It is stored at most four times a second, in
   * the background. Any other value is left out, with the warning `progressIgnored`.
   *
   * Progress after an abort can be stored too. Call `signal.throwIfAborted()` first, so that the
   * next run does not skip the work that the abort has cut off.
   *
   * @returns A promise that never rejects, and need not be awaited. A handler that computes awaits
   *   it, so that its progress is stored and it sees a cancel. The type is open, so that a test
   *   double may return anything.
   */
  // deno-lint-ignore no-explicit-any
  progress(value: Progress): any;
  /**
   * The last progress of any earlier run of this job, from which it can go on. After a crash it can
   * be a quarter of a second old, so the steps after it must bear a repeat.
   */
  readonly lastProgress?: Progress;
  /**
   * Reads the status of each part, in the order of `after`. At the deadline some may not have
   * ended. A job without parts gets an empty list.
   */
  parts<Result = unknown>(): Promise<JobStatus<Result>[]>;
}

/** Handles one job. What it returns is the job's result: any JSON value of up to 64 KiB. Another kind of value is left out. */
export type JobHandler<Data = JsonObject> = (data: Data, ctx: JobContext) => unknown;

/** Options of {@linkcode Jobs}. */
export interface JobsOptions {
  /**
   * Time for which the record of a job is kept after it is done or has failed, in milliseconds. Its
   * status and result are then gone. Set it in the worker.
   *
   * @default {3600000}
   */
  readonly keepMs?: number;
  /**
   * Time for which the record of a failed job is kept, in milliseconds, so that you can find and
   * retry the job later. Set it in the worker.
   *
   * It does not apply to a job with `after` or to its parts. Those stay for seven days after the
   * job's deadline, which makes 14 days by default.
   *
   * @default {keepMs}
   */
  readonly keepFailedMs?: number;
}

/** One part of a job. Its id is derived from that job. */
export interface JobPart extends Omit<MessageOptions, "messageId" | "cancelable"> {
  /** The URN, or the definition. */
  readonly message:
    | string
    | MessageDefinition<never, unknown>
    | MessageDefinition<unknown, unknown>;
  /** The data. */
  readonly data: unknown;
}

/** Options of {@linkcode Jobs.publish}. */
export interface JobPublishOptions extends Omit<PublishOptions, "cancelable"> {
  /**
   * Up to 20,000 jobs that are published with this one. It runs when all of them have ended, well
   * or not.
   *
   * @default {undefined}
   */
  readonly after?: readonly JobPart[];
  /**
   * Time after which a job with `after` runs although some parts have not ended, in milliseconds.
   *
   * @default {604800000}
   */
  readonly deadlineMs?: number;
  /**
   * Says when a job with this `messageId` runs again. An unfinished job is never published twice.
   *
   * - `true`: after it has failed or was cancelled.
   * - `"finished"`: also after it is done, like BullMQ's `jobId` with `removeOnComplete: true`.
   *   A publish while the job runs is dropped, and a `key` keeps no order.
   * - `false`: only after its record has expired.
   *
   * @default {true}
   */
  readonly restart?: boolean | "finished";
}

/** Options of {@linkcode Jobs.watch} and {@linkcode Jobs.result}. */
export interface JobWatchOptions {
  /**
   * Ends the wait. The job goes on.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * What to do while the id has no record. A job from the outbox gets one only when it runs.
   *
   * @default {"throw"}
   */
  readonly ifUnknown?: "throw" | "wait";
}
