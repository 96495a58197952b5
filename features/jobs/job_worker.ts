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
 * The idempotency plugin writes a _mark_ when a message is handled, and skips marked messages.
 * `mark_guard.ts` has the result stored before that.
 *
 * A _parent_ is a job that waits for other jobs, its _parts_; see `groups.ts`. `ctx["~run"]` is the
 * worker's own state for an attempt. Its `reason` is set once the attempt is aborted.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { followsIdleCancel } from "./cancel_fields.ts";
import { markDropped, spendIdleCancel } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { HandlerCalls, idInUseError, type JobRoute } from "./handler_calls.ts";
import { JobAttempt, type RetryRules } from "./job_attempt.ts";
import { JobReader } from "./job_reader.ts";
import { JobRun } from "./job_run.ts";
import { LastWrites } from "./last_writes.ts";
import { MarkGuard } from "./mark_guard.ts";
import type { PartBuilder } from "./new_parts.ts";
import { PartExpiry } from "./part_expiry.ts";
import { isFinal, isUsableId, type JobRecord, type Retention } from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { partsRunningError, waitForRedrivenParts } from "./redrive_wait.ts";
import { Renewals } from "./renewals.ts";
import type { RunChange } from "./run_changes.ts";
import { isForeignTo } from "./split_messages.ts";
import { Splitter } from "./splitting.ts";
import { awaitStore } from "./store_waits.ts";

export class JobWorker {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #retention: Retention;
  /** `onFinalFailure` may run again for a delivery, and by then the id may belong to a new job. */
  readonly #deliveriesWithStoredFailure: WeakSet<object> = new WeakSet();
  readonly #reader: JobReader;
  readonly #lastWrites: LastWrites = new LastWrites();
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
    this.#reader = new JobReader(records);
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
    const job = await this.#reader.read(ctx);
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
    if (this.#lastWrites.areFailing) await awaitStore(ctx, run.write({ state: "running" }));

    const mark = new MarkGuard(ctx, run, this.#records, this.#lastWrites);
    ctx["~setBeforeMark"]((isMarkLastStep) => mark.beforeMark(isMarkLastStep, middleware));
    const attempt = new JobAttempt(ctx, run, this.#records, this.#renewals);
    try {
      if (!run.isCancelled) await attempt.run(next, retries);
      ctx.leaveSlot(middleware, mark.isPostponed ? "mark" : "job");
      await this.#lastWrites.writeWithRetries(ctx, () => this.#finishJob(ctx, run, run.completion));
      mark.allowPostponed();
    } finally {
      mark.close();
      // The attempt stops waiting at an abort, but the delivery lasts as long as its handler, and
      // fails with the handler's own error unless the job is cancelled.
      const { handling } = attempt;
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

  callHandler(route: JobRoute, data: unknown, ctx: MessageContext): Promise<void> {
    const run = ctx["~run"].job as JobRun | undefined;
    if (run === undefined) return this.#handlerCalls.callWithoutRecord(route, data, ctx);
    run.handler = route.handler;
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
    const run = new JobRun(this.#records, ctx, await this.#reader.read(ctx), this.#retention);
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
