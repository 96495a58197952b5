/**
 * Runs jobs in a worker, and stores each outcome in the job's _record_ (state, progress and
 * result). A plugin or a schema can finish a message before its handler runs, so `Jobs` hooks in
 * three times:
 *
 * - `runDelivery` is a middleware outside all plugins. It drops a cancelled job, and stores how an
 *   attempt ended. User middleware can still fail after the handler, so a job is `done` only when
 *   all middleware has returned.
 * - `callHandler` wraps the handler itself; see `handler_calls.ts`.
 * - `storeFailure` is the `onFinalFailure` hook.
 *
 * The idempotency plugin writes a _mark_ when a message is handled, and skips marked messages. No
 * later attempt could produce the result again, so the result is stored before the mark, unless the
 * handler has already committed the mark with `withTransaction`.
 *
 * A _parent_ is a job that waits for other jobs, its _parts_; see `groups.ts`. `ctx["~run"]` is the
 * worker's own state for an attempt. Its `reason` is set once the attempt is aborted.
 *
 * If the store is down after a handler has returned, only the write is retried, until the worker
 * has to requeue the message: at the shutdown deadline, after 15 minutes on RabbitMQ, after 30 s in
 * `consume`, and immediately on a webhook or Lambda.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import type { MessageContext, SaveProgress, WaitingJobs } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { isFinalFailure, requestedDelayMs } from "../../runtime/delivery/decide.ts";
import { toDependencyError } from "../../runtime/delivery/outage.ts";
import { followsIdleCancel, isNewJobAfterCancel, precedesExpiry } from "./cancel_fields.ts";
import { markDropped, spendIdleCancel } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { HandlerCalls, idInUseError, type JobRoute, tryStoreResult } from "./handler_calls.ts";
import { JobRun, type RunChange } from "./job_run.ts";
import type { PartBuilder } from "./new_parts.ts";
import { hasOutput } from "./output_fields.ts";
import { PartExpiry } from "./part_expiry.ts";
import {
  isFinal,
  isUsableId,
  type JobRecord,
  type Retention,
  UNFINISHED_RETENTION_MS,
} from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { partsRunningError, waitForRedrivenParts } from "./redrive_wait.ts";
import { Renewals } from "./renewals.ts";
import { isNewJobAfterOldFailure, restartedRecord, restartIf } from "./restarting.ts";
import { trackRunningJob } from "./running_jobs.ts";
import { isForeignTo } from "./split_messages.ts";
import { Splitter } from "./splitting.ts";
import { StartReads } from "./start_reads.ts";
import { awaitStore, throwStoreOutage } from "./store_waits.ts";

export interface RetryRules {
  readonly maxAttempts: number;
  /** Returns the longest backoff that can follow an attempt. */
  delayMsAfter(attempt: number): number;
}

export class JobWorker {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #retention: Retention;
  /** `onFinalFailure` may run again for a delivery, and by then the id may belong to a new job. */
  readonly #deliveriesWithStoredFailure: WeakSet<object> = new WeakSet();
  /** One for each of the client's workers. */
  readonly #startReads: WeakMap<WaitingJobs, StartReads> = new WeakMap();
  #hasLastReadFailed = false;
  readonly #retryingContexts: Set<object> = new Set();
  readonly #handlerCalls: HandlerCalls;
  readonly #partExpiry: PartExpiry;
  readonly #renewals: Renewals;

  constructor(
    client: ClientInternals,
    records: Records,
    groups: Groups,
    parts: PartBuilder,
    retention: Retention,
  ) {
    this.#partExpiry = new PartExpiry(records, groups, retention);
    this.#renewals = new Renewals(records, groups, this.#partExpiry);
    const splitter = new Splitter(records, parts, this.#renewals);
    this.#handlerCalls = new HandlerCalls(client, records, groups, splitter);
    this.#records = records;
    this.#groups = groups;
    this.#retention = retention;
    records.runsJobs = true;
    // Remove expired records as part of the worker's loop that polls for due timers.
    records.link.releaser.onRound ??= () => records.sweep();
  }

  /**
   * Runs one delivery of a job. Returning acknowledges the message, even if `next` was not called.
   *
   * @param middleware The caller, in whose name the slot is freed once only writes remain.
   */
  async runDelivery(
    ctx: MessageContext,
    next: () => Promise<void>,
    retries: RetryRules,
    middleware: object,
  ): Promise<void> {
    // Always await before user code. Otherwise the handler would run on the worker's stack, and its
    // `AsyncLocalStorage.enterWith` would apply to the jobs that start after it.
    if (!isUsableId(ctx.messageId)) return await Promise.resolve().then(next);
    const job = await this.#readJob(ctx);
    const { body } = ctx.delivery;
    if (followsIdleCancel(job.record, body)) {
      throw await awaitStore(ctx, spendIdleCancel(this.#records, ctx.messageId, job, body));
    }
    const run = new JobRun(this.#records, ctx, job, this.#retention);
    // A `WeakMap` would keep the job until a full garbage collection, as its value refers to its key.
    ctx["~run"].job = run;
    const { role, storedJob: { record } } = run;
    if (run.isSuperseded || role === "duplicate") return;
    if (role === "successor" && !isFinal(record!.state)) throw idInUseError(ctx);
    if (role === "owner" && (record?.state === "failed" || record?.group)) {
      await this.#reviveOrAwaitParts(ctx, run, record);
    }
    // While the store fails to take other jobs' results, prove that it accepts a write before
    // starting another handler.
    if (this.#retryingContexts.size > 0) await awaitStore(ctx, run.write({ state: "running" }));
    // The idempotency plugin calls `beforeMark` before writing its mark. If no user code runs after
    // the mark, the job is done. Otherwise only the result is stored. If that write fails, the mark
    // waits for `postponedMark`, which resolves to true to write the mark and to false to skip it.
    let postponedMark: PromiseWithResolvers<boolean> | undefined;
    ctx["~setBeforeMark"](async (isMarkLastStep) => {
      if (isMarkLastStep) {
        ctx.leaveSlot(middleware, "mark");
        await this.#writeWithRetries(ctx, () => run.write(run.completion));
      } else if (!hasOutput(run.handlerOutput)) {
        // With no result to write, only a read can reveal a cancel. Skip it if the store is down.
        if (!this.#records.link.calls.isDown) await ctx.untimed(run.checkForCancel());
      } else if (!await tryStoreResult(ctx, run)) postponedMark ??= Promise.withResolvers();
      // Throwing prevents the mark, so that the id of a cancelled job can be used again.
      if (run.isCancelled) throw ctx["~run"].reason;
      return postponedMark && { later: postponedMark.promise };
    });
    let handling: Promise<void> | undefined;
    try {
      if (!run.isCancelled) await this.#runAttempt(ctx, run, () => handling = next(), retries);
      ctx.leaveSlot(middleware, postponedMark ? "mark" : "job");
      await this.#writeWithRetries(ctx, () => this.#finishJob(ctx, run, run.completion));
      postponedMark?.resolve(!run.isCancelled);
    } finally {
      postponedMark?.resolve(false);
      // The attempt stops waiting at an abort, but the delivery lasts as long as its handler, and
      // fails with the handler's own error unless the job is cancelled.
      if (ctx["~run"].reason) await (run.isCancelled ? handling?.catch(() => {}) : handling);
    }
  }

  /**
   * Sets a redriven job back to `running`, and delays a parent while its parts run again.
   *
   * @throws {ClaimedError} if the parent must wait. The worker then tries the delivery again later.
   */
  async #reviveOrAwaitParts(ctx: MessageContext, run: JobRun, record: JobRecord): Promise<void> {
    if (record.state === "failed") {
      // Update this job's parent first. If the worker dies between the two writes, the part is
      // still `failed`, so the next worker repeats both.
      await awaitStore(
        ctx,
        this.#groups.recordPartChange(ctx.messageId, { ...record, state: "running" }),
      );
      // This job's own parent may have been redriven too, and must see it running before the wait.
      await awaitStore(ctx, run.write({ state: "running" }));
      // Parts that were redriven together with this parent start at about the same time.
      if (record.group?.failed) {
        await ctx.untimed(waitForRedrivenParts(this.#records.clock, ctx["~run"].signal()));
        await awaitStore(ctx, run.write({ state: "running" }));
      }
    }
    const currentRecord = run.storedJob.record!;
    if (isFinal(currentRecord.state)) return;
    if (!await awaitStore(ctx, this.#groups.awaitsParts(currentRecord, ctx.delivery.body))) return;
    if (currentRecord.state === "running") await awaitStore(ctx, run.write({ state: "waiting" }));
    throw partsRunningError(ctx.messageId);
  }

  /** Runs the write that follows the handler. On failure the worker retries only the write. */
  async #writeWithRetries(ctx: MessageContext, write: () => Promise<void>): Promise<void> {
    const onWriteError = (error: unknown): never => {
      this.#retryingContexts.add(ctx);
      throwStoreOutage(error);
    };
    try {
      await ctx.lastWrite(() => write().catch(onWriteError));
    } finally {
      this.#retryingContexts.delete(ctx);
    }
  }

  /** Reads the job's record. If an early read has found the job waiting, it needs no promise. */
  #readJob(ctx: MessageContext): VersionedRecord | Promise<VersionedRecord> {
    const { calls } = this.#records.link;
    // Fail fast, or an unresponsive store would keep each job in its slot until the call times out.
    // The worker's polling for due timers notices when the store is back.
    if (this.#hasLastReadFailed && calls.isDown) throwStoreOutage(calls.error);
    const read = this.#readBeforeRun(ctx);
    if (!(read instanceof Promise) && read.record?.state === "waiting") return read;
    return awaitStore(ctx, this.#restartIfNew(ctx, Promise.resolve(read)));
  }

  /** Awaits a job's record, and replaces it if the message is a new job with an old job's id. */
  async #restartIfNew(
    ctx: MessageContext,
    read: Promise<VersionedRecord>,
  ): Promise<VersionedRecord> {
    let job = await read.catch((error) => {
      this.#hasLastReadFailed = true;
      throw error;
    });
    this.#hasLastReadFailed = false;
    if (job.expiredCancel) job = await this.#applyExpiredCancel(ctx, job, job.expiredCancel);
    const isNewJob = (record: JobRecord | undefined): boolean =>
      isNewJobAfterCancel(record, ctx.delivery.body) ||
      isNewJobAfterOldFailure(record, ctx, this.#records.now());
    return isNewJob(job.record) ? await restartIf(this.#records, ctx, job, isNewJob) : job;
  }

  #readBeforeRun(ctx: MessageContext): VersionedRecord | Promise<VersionedRecord> {
    // One job's read can serve others only if the store's server does not depend on the caller.
    const waiting = this.#records.link.calls.place && ctx["~waitingJobs"];
    if (waiting === undefined) return this.#records.read(ctx.messageId);
    const reads = this.#startReads.get(waiting) ?? new StartReads(this.#records, waiting);
    this.#startReads.set(waiting, reads);
    return reads.read({ id: ctx.messageId, delivery: ctx.delivery });
  }

  /**
   * Renews an expired cancel for a message that it concerns. A later message is a new job, which
   * inherits the time of the cancel, so that the cancelled message still does not run.
   */
  #applyExpiredCancel(
    ctx: MessageContext,
    job: VersionedRecord,
    cancelled: JobRecord,
  ): Promise<VersionedRecord> {
    const record = precedesExpiry(cancelled, ctx.delivery.body)
      ? { ...cancelled, expiresAtMs: this.#records.now() + UNFINISHED_RETENTION_MS }
      : restartedRecord(this.#records, ctx, cancelled);
    return this.#records.change(ctx.messageId, (current) => current ? undefined : { record }, job);
  }

  /** Runs the plugins and the handler. Rethrows their error, unless the job is cancelled or split. */
  async #runAttempt(
    ctx: MessageContext,
    run: JobRun,
    next: () => Promise<void>,
    retries: RetryRules,
  ): Promise<void> {
    const stopPolling = run.startPolling();
    const forgetJob = trackRunningJob(ctx);
    const stopTracking = (): void => {
      stopPolling();
      forgetJob();
      ctx["~run"].saveProgress = undefined;
    };
    const saveProgress: SaveProgress = (isRequeued) => run.saveInterrupted(isRequeued);
    // Assigning the function directly would keep the payload in memory; see `renew_map.ts`.
    ctx["~run"].saveProgress = saveProgress;
    const handling = next();
    try {
      // Do not wait past an abort, because a handler that has timed out may never return.
      await ctx.untilAborted(handling);
    } catch (error) {
      stopTracking();
      // The job has a new message, which waits for the parts, so this one is no longer needed.
      if (run.role === "duplicate" && !run.isCancelled) return;
      const change = run.isCancelled ? undefined : changeAfterError(error, ctx, run, retries);
      // A failed write must not change the outcome of the attempt.
      if (change && needsWrite(change, run)) await ctx.untimed(run.write(change)).catch(() => {});
      // A parent that only waits for its parts is not active, or it would never give up.
      if (change?.delayMs !== undefined && !ctx["~run"].rerun) {
        await awaitStore(ctx, this.#renewals.renew(ctx.messageId, run, change.delayMs));
      }
      if (!run.isCancelled) throw error;
      await handling.catch(() => {});
      // The abort may have rolled back a transaction in user middleware, so discard the result,
      // unless the handler has already committed its work together with the mark.
      if (ctx.hasUserMiddleware && !ctx["~run"].hasMark) run.handlerOutput = undefined;
    } finally {
      stopTracking();
    }
  }

  callHandler(route: JobRoute, data: unknown, ctx: MessageContext): Promise<void> {
    const run = ctx["~run"].job as JobRun | undefined;
    if (run) run.handler = route.handler;
    return this.#handlerCalls.call(route, data, ctx, run);
  }

  /**
   * Stores the final failure of a job, once per delivery. Returns false if only a duplicate of a
   * split job's message has failed.
   */
  async storeFailure(error: unknown, ctx: MessageContext): Promise<boolean> {
    if (!isUsableId(ctx.messageId) || this.#deliveriesWithStoredFailure.has(ctx.delivery)) {
      return true;
    }
    const run = new JobRun(this.#records, ctx, await this.#readJob(ctx), this.#retention);
    if (run.isSuperseded) return true;
    await awaitStore(ctx, this.#finishJob(ctx, run, { state: "failed", failure: { error } }));
    if (run.role === "duplicate") return false;
    this.#deliveriesWithStoredFailure.add(ctx.delivery);
    return true;
  }

  /** Stores the final state, unless the job is done or cancelled, and updates its parent. */
  async #finishJob(ctx: MessageContext, run: JobRun, change: RunChange): Promise<void> {
    const id = ctx.messageId;
    const mayChangeState = !isFinal(run.storedJob.record?.state) ||
      run.storedJob.record!.state === "failed";
    if (mayChangeState || run.isResultMissing) await run.write(change);
    const record = run.storedJob.record!;
    if (isForeignTo(record, run)) return;
    let parent: JobRecord | undefined;
    if (record.parentId !== undefined) {
      // Renew first. Once this part is counted, its parent may finish and let the parts expire.
      await this.#renewals.renew(id, run);
      parent = await this.#groups.recordPartChange(id, record, ctx.queue);
    }
    if (run.isCancelled) {
      // The cancel may have come too late, so record how far the job got.
      const output = await run.sealer?.sealOutput({ ...run.handlerOutput }) ?? run.handlerOutput;
      const outcome = run.hasStarted ? { attempt: ctx.attempt, ...output } : undefined;
      await markDropped(this.#records, id, run.storedJob, {
        createdAtMs: run.createdAtMs,
        run: outcome,
      });
    } else if (record.state === "done" && (record.group || record.parentId !== undefined)) {
      // This reaches nested parts too. If it fails, the parts merely expire later.
      await this.#partExpiry.afterDone(id, record, parent, run.recentParts).catch(() => {});
    }
  }
}

/** Returns false for a deferral that leaves the record as good as it is. */
function needsWrite({ state, delayMs = 0 }: RunChange, run: JobRun): boolean {
  return state !== "waiting" || run.hasWritten || run.hasNewProgress ||
    run.expiresSoonAfter(delayMs);
}

/** Returns the job's change after an attempt threw, or undefined if there is none. */
function changeAfterError(
  error: unknown,
  ctx: MessageContext,
  run: JobRun,
  retries: RetryRules,
): RunChange | undefined {
  const { reason } = ctx["~run"];
  // After a lost lease or a shutdown, the job belongs to the next worker.
  if (reason !== undefined && codeOf(reason) !== "handler_timeout") return undefined;
  const code = codeOf(toDependencyError(error));
  // A deferral or an outage uses no attempt, so the job goes back to `waiting`.
  if (code === "deferred" || code === "dependency") {
    return { state: "waiting", delayMs: requestedDelayMs(error, "deferred") ?? 0 };
  }
  if (isFinalFailure(error, ctx.attempt, retries.maxAttempts)) {
    // `JobWorker.storeFailure` stores the final failure in a new run, so save this run's progress now.
    return run.hasNewProgress ? { state: "running" } : undefined;
  }
  const delayMs = requestedDelayMs(error, "retry_after") ?? retries.delayMsAfter(ctx.attempt);
  return { state: "retrying", failure: { error }, delayMs };
}
