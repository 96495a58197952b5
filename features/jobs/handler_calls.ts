/**
 * Calls a job's handler, inside the plugins. Before that, it lets the job create its _parts_ (the
 * jobs that it waits for), or checks that they are done. Afterwards it captures the result.
 * `handler_values.ts` validates, encrypts and decrypts what the handler reports and reads.
 *
 * `ctx["~run"]` is the worker's own state for an attempt. An error that is stored as its `rerun`
 * ends the attempt, even if a middleware catches it.
 *
 * A _mark_ is the idempotency entry which says that a message has been processed. Later attempts
 * skip the handler of a message that has one.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { type Groups, type Part, statusesOf } from "./groups.ts";
import { HandlerValues } from "./handler_values.ts";
import type { JobRun } from "./job_run.ts";
import { tryStoreResult } from "./mark_guard.ts";
import { assertPartsAreDone, partsGoneError, partsUnreadableError } from "./part_check.ts";
import { guardResults } from "./part_results.ts";
import { isFinal, type JobRecord } from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { restartIf } from "./restarting.ts";
import { Sealed } from "./sealed.ts";
import { roleOf } from "./split_messages.ts";
import type { Splitter } from "./splitting.ts";
import { awaitStore, throwStoreOutage } from "./store_waits.ts";
import type { JobContext, JobHandleOptions, JobHandler, JobStatus } from "./types.ts";

/** How long a new message waits at a time, while an unfinished split job has its id. */
const SUCCESSOR_WAIT_MS = 30_000;

export interface JobRoute extends Pick<JobHandleOptions<unknown>, "after" | "allowFailedParts"> {
  readonly handler: JobHandler<unknown>;
}

export class HandlerCalls {
  readonly #values: HandlerValues;
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #splitter: Splitter;

  constructor(client: ClientInternals, records: Records, groups: Groups, splitter: Splitter) {
    this.#values = new HandlerValues(client);
    this.#records = records;
    this.#groups = groups;
    this.#splitter = splitter;
  }

  /** Each await may change the job's record, and with it `run.role` and `run.isParent`. */
  async call(
    { handler, after, allowFailedParts }: JobRoute,
    data: unknown,
    ctx: MessageContext,
    run: JobRun,
  ): Promise<void> {
    // A middleware may have caught the end of this run, and called `next` again.
    ctx["~run"].throwIfRerunRequested();
    const createsParts = after !== undefined;
    // The restart happens here, inside the plugins. Any earlier, a message that `idempotent` skips
    // would wipe the old result.
    if (startsOver(run, run.storedJob.record, createsParts)) {
      await awaitStore(ctx, this.#restart(ctx, run, createsParts));
      assertMayContinue(ctx, run);
    }
    const needsDoneParts = run.isParent && !allowFailedParts;
    const checkedParts = needsDoneParts ? await this.#checkParts(ctx, run) : undefined;

    this.#values.sealIfPersonal(ctx, run);
    const storedProgress = run.lastProgress;
    const lastProgress = storedProgress instanceof Sealed
      ? await ctx.untimed(this.#values.openerFor(ctx, run).open(storedProgress))
      : storedProgress && structuredClone(storedProgress);
    const jobContext = this.#toJobContext(ctx, run, checkedParts, lastProgress);

    run.hasStarted = true;
    try {
      if (after && !run.isParent) {
        ctx["~run"].isSplitting = true;
        await this.#splitter.split(ctx, run, () => after(data, jobContext));
        assertMayContinue(ctx, run);
        ctx["~run"].isSplitting = false;
      }
      run.handlerOutput = this.#values.toOutput(await handler(data, jobContext), ctx, run);
    } catch (error) {
      // The worker redacts errors only if something was decrypted before this call.
      throw ctx.redactError(error);
    }

    if (run.hasLateProgress && !run.isCancelled) warnOfLateProgress(ctx);
    throwIfAborted(ctx);
    // If `withTransaction` has committed the mark, store the result now: middleware may still fail.
    if (ctx["~run"].hasMark && ctx.hasUserMiddleware) await tryStoreResult(ctx, run);
  }

  /** Calls the handler for a message without a usable id, which has no record and no parts. */
  async callWithoutRecord(
    { handler, after }: JobRoute,
    data: unknown,
    ctx: MessageContext,
  ): Promise<void> {
    ctx["~run"].throwIfRerunRequested();
    const jobContext = this.#toJobContext(ctx, undefined, undefined, undefined);
    try {
      if (after) {
        ctx["~run"].isSplitting = true;
        // This rejects with the reason why the message cannot have parts.
        await this.#splitter.split(ctx, undefined, () => after(data, jobContext));
      }
      // Nothing is stored, but a result that could never be stored still causes its warning.
      this.#values.toOutput(await handler(data, jobContext), ctx, undefined);
    } catch (error) {
      throw ctx.redactError(error);
    }
    throwIfAborted(ctx);
  }

  /** Replaces the record of a parent that has ended, so that a new message gets its own parts. */
  #restart(ctx: MessageContext, run: JobRun, createsParts: boolean): Promise<void> {
    return run.writeInTurn(() =>
      restartIf(
        this.#records,
        ctx,
        run.storedJob,
        (record) => startsOver(run, record, createsParts),
      )
    );
  }

  /** Returns a parent's parts if all are done, which saves the handler a read. */
  async #checkParts(ctx: MessageContext, run: JobRun): Promise<readonly Part[] | undefined> {
    const { parentRecord } = run;
    if (parentRecord === undefined) throw partsGoneError(ctx.messageId);
    const parts = await awaitStore(ctx, this.#groups.readParts(parentRecord.group));
    throwIfAborted(ctx);
    assertPartsAreDone(ctx, parentRecord.group!, parts, this.#records.now());
    const areAllDone = parts.every(({ record }) => record?.state === "done");
    run.recentParts = areAllDone ? parts : undefined;
    return run.recentParts;
  }

  /**
   * Extends `ctx` in place, because `withTransaction` needs it to remain a `MessageContext`.
   *
   * @param checkedParts The answer to the first call of `parts`, if it is already known.
   */
  #toJobContext(
    ctx: MessageContext,
    run: JobRun | undefined,
    checkedParts: readonly Part[] | undefined,
    lastProgress: unknown,
  ): JobContext {
    const values = this.#values;
    let pendingYield: Promise<void> | undefined;
    return Object.assign(ctx, {
      lastProgress,
      progress(value: unknown): Promise<void> {
        if (run) values.reportProgress(value, ctx, run);
        // Yields to the event loop if handlers have blocked it. Concurrent calls share the yield.
        pendingYield ??= ctx.turn()?.then(() => {
          pendingYield = undefined;
        });
        return pendingYield ?? Promise.resolve();
      },
      parts: async (): Promise<never[]> => {
        const known = checkedParts;
        checkedParts = undefined;
        return await this.#readParts(ctx, run, known) as never[];
      },
    });
  }

  async #readParts(
    ctx: MessageContext,
    run: JobRun | undefined,
    knownParts: readonly Part[] | undefined,
  ): Promise<JobStatus[]> {
    if (!run?.isParent) return [];
    // An empty list would look like a job whose parts have all succeeded.
    const { parentRecord } = run;
    if (parentRecord === undefined) throw partsUnreadableError(ctx.messageId);
    const parts = knownParts ??
      await this.#groups.readParts(parentRecord.group).catch(throwStoreOutage);
    const statuses = await this.#values.openerFor(ctx, run).openStatuses(
      statusesOf(parts, parentRecord),
    );
    return guardResults(statuses, parts);
  }
}

/** Returns true if a message is a new job, and the record is that of a parent that has ended. */
function startsOver(run: JobRun, record: JobRecord | undefined, createsParts: boolean): boolean {
  if (record?.group === undefined || !isFinal(record.state)) return false;
  if (record.group.splitFrom !== undefined) return roleOf(run, record) === "successor";
  // A failed parent from release 0.18.0 or earlier is redriven without a seed, and keeps its parts.
  return createsParts && record.state === "done" && run.seed === undefined;
}

/** Returns the error that postpones a new message until the split job with its id has ended. */
export function idInUseError({ messageId }: MessageContext): DeferError {
  const reason = "an earlier job with that id is still waiting for its parts";
  return new DeferError(SUCCESSOR_WAIT_MS, `Cannot start job '${messageId}' yet: ${reason}`);
}

/** Ends the run if the job has been split, by this delivery or by another, or cancelled. */
function assertMayContinue(ctx: MessageContext, run: JobRun): void {
  if (run.role === "duplicate") {
    requestRerun(ctx, new DeferError(0, `job '${ctx.messageId}' is waiting for its parts`));
  }
  throwIfAborted(ctx);
  if (run.isSuperseded) {
    // The next delivery drops the message.
    requestRerun(ctx, new DeferError(0, `job '${ctx.messageId}' was cancelled`));
  }
  if (run.role === "successor") requestRerun(ctx, idInUseError(ctx));
}

function throwIfAborted({ "~run": { reason } }: MessageContext): void {
  if (reason) throw reason;
}

/** Throws `error`, and stores it so that it ends the attempt even if a middleware catches it. */
function requestRerun(ctx: MessageContext, error: DeferError): never {
  ctx["~run"].rerun = error;
  throw error;
}

/** Warns of progress after an abort. It is stored anyway: it may be a checkpoint in `finally`. */
function warnOfLateProgress(ctx: MessageContext): void {
  const message = `Job '${ctx.messageId}' reported progress after ctx.signal aborted, and then ` +
    "returned. That progress may include work that was not done, so an attempt that resumes from " +
    "ctx.lastProgress may skip work. To prevent this, call ctx.signal.throwIfAborted() before " +
    "ctx.progress()";
  ctx.emit({ level: "warn", type: "warning", code: "abortIgnored", message });
}
