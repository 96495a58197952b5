/**
 * The way of a job through a worker. A plug-in or a schema can end a message before its handler, so there are three parts:
 *
 * - `around`, outside of all plug-ins, drops a cancelled job, and stores how an attempt has ended. A middleware of the
 *   user can still fail after the handler, so a job is `done` only when all of them have returned.
 * - `inside`, around the handler, takes the result. It is stored before an idempotency mark, which would hide it.
 * - `failed` is the hook `onFinalFailure`.
 *
 * @module
 */

import { codeOf, messageOf } from "../../core/thrown.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { endsForGood } from "../../runtime/delivery/decide.ts";
import { forWorker, PartialOutageError } from "../../runtime/delivery/outage.ts";
import { markDropped } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { type Change, JobRun } from "./job_run.ts";
import { errorOf, isFinal, MAX_ID_LENGTH, storable } from "./record.ts";
import type { Records } from "./records.ts";
import type { JobContext, JobHandler } from "./types.ts";

/** Runs the jobs of one client. */
export class JobWorker {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #keepMs: number;
  /** By the abort of each run, which all of its contexts share. */
  readonly #runs: WeakMap<object, JobRun> = new WeakMap();
  /** The deliveries whose failure is stored. The user's hook may run again when the id is another job's. */
  readonly #failed: WeakSet<object> = new WeakSet();
  /** True when the last read of a record has failed. */
  #hasFailed = false;
  /** The runs whose last write has failed. */
  readonly #unstored: Set<object> = new Set();

  constructor(records: Records, groups: Groups, keepMs: number) {
    this.#records = records;
    this.#groups = groups;
    this.#keepMs = keepMs;
    records.link.releaser.onRound ??= () => records.sweep();
  }

  /** @param leaveSlot Frees the handler slot once only writes are left. */
  async around(
    ctx: MessageContext,
    next: () => Promise<void>,
    maxAttempts: number,
    leaveSlot: () => void,
  ): Promise<void> {
    if (!hasUsableId(ctx)) return await next();
    const run = await stored(ctx, this.#begin(ctx));
    // While results cannot be stored, a handler starts only after a write of its job has succeeded.
    if (run.found.record?.state === "failed" || this.#unstored.size > 0) {
      await stored(ctx, run.write({ state: "running" }));
    }
    let ending: PromiseWithResolvers<boolean> | undefined;
    ctx.runAbort.beforeMark = async (isLast) => {
      if (isLast) {
        leaveSlot();
        await this.#lastWrite(ctx, () => run.write({ ...run.returned, state: "done" }));
      } else if (!await keepResult(ctx, run)) ending ??= Promise.withResolvers();
      // Without an idempotency mark, the id can be used again.
      if (run.isCancelled) throw ctx.runAbort.reason;
      return ending && { later: ending.promise };
    };
    try {
      if (!run.isCancelled) await this.#attempt(ctx, run, next, maxAttempts);
      leaveSlot();
      await this.#lastWrite(ctx, () => this.#end(ctx, run, { ...run.returned, state: "done" }));
      ending?.resolve(!run.isCancelled);
    } finally {
      ending?.resolve(false);
    }
  }

  #lastWrite(ctx: MessageContext, write: () => Promise<void>): Promise<void> {
    const failed = (error: unknown): never => {
      this.#unstored.add(ctx);
      storeFailed(error);
    };
    return ctx.lastWrite(() => write().catch(failed)).finally(() => this.#unstored.delete(ctx));
  }

  async #begin(ctx: MessageContext): Promise<JobRun> {
    const { calls } = this.#records.link;
    // A silent store would keep each job in its slot until the time-out. The claims of timers notice its return.
    if (this.#hasFailed && calls.isDown) throw calls.error;
    const found = await this.#records.read(ctx.messageId).catch((error) => {
      this.#hasFailed = true;
      throw error;
    });
    this.#hasFailed = false;
    const run = new JobRun(this.#records, ctx, found, this.#keepMs);
    this.#runs.set(ctx.runAbort, run);
    return run;
  }

  async #attempt(
    ctx: MessageContext,
    run: JobRun,
    next: () => Promise<void>,
    maxAttempts: number,
  ): Promise<void> {
    const stop = run.follow();
    const running = next();
    try {
      // A handler may never return after its time-out.
      await ctx.untilAborted(running);
    } catch (error) {
      stop();
      const change = run.isCancelled ? undefined : changeAfter(error, ctx, run, maxAttempts);
      // The attempt has its outcome, whether or not the record shows it.
      if (change) await ctx.untimed(run.write(change)).catch(() => {});
      if (!run.isCancelled) throw error;
      await running.catch(() => {});
    } finally {
      stop();
    }
  }

  async inside(handler: JobHandler<unknown>, data: unknown, ctx: MessageContext): Promise<void> {
    const run = this.#runs.get(ctx.runAbort);
    const value = await handler(data, this.#contextOf(ctx, run));
    if (ctx.runAbort.reason) throw ctx.runAbort.reason;
    const result = storable(value, "result");
    if (run === undefined) return;
    // A handler that has only met its mark returns nothing, and the result of the marked run stays.
    run.returned = result === undefined ? {} : { result };
    if (ctx.runAbort.hasMark && ctx.hasUserMiddleware) await keepResult(ctx, run);
  }

  async failed(error: unknown, ctx: MessageContext): Promise<void> {
    if (!hasUsableId(ctx) || this.#failed.has(ctx.delivery)) return;
    const run = await stored(ctx, this.#begin(ctx));
    await stored(ctx, this.#end(ctx, run, { state: "failed", error: errorOf(error) }));
    this.#failed.add(ctx.delivery);
  }

  /** Stores the final state, if there is none yet, and tells the job that waits for this one. */
  async #end({ messageId: id }: MessageContext, run: JobRun, change: Change): Promise<void> {
    if (!isFinal(run.found.record?.state) || run.lacksResult) await run.write(change);
    const record = run.found.record!;
    if (record.parentId !== undefined) await this.#groups.partEnded(record.parentId, id);
    if (run.isCancelled) await markDropped(this.#records, id, run.found);
    // If this fails, the parts expire later.
    else if (record.group && record.state === "done") {
      await this.#groups.expireParts(record).catch(() => {});
    }
  }

  /** It stays a `MessageContext`, which `withTransaction` needs. */
  #contextOf(ctx: MessageContext, run: JobRun | undefined): JobContext {
    let hasWarned = false;
    return Object.assign(ctx, {
      // A throw would fail a healthy job, or end the process from a callback.
      progress(value: unknown): void {
        try {
          run?.progress(storable(value, "progress"));
        } catch (error) {
          const message = `${messageOf(error)} (job '${ctx.messageId}')`;
          if (!hasWarned) {
            ctx.emit({ level: "warn", type: "warning", code: "progressIgnored", message });
          }
          hasWarned = true;
        }
      },
      parts: async (): Promise<never[]> => {
        const record = run?.found.record;
        return record ? await this.#groups.partsOf(record).catch(storeFailed) as never[] : [];
      },
    });
  }
}

/**
 * Stores a result before its job is done, because after a mark no attempt would make it again. It tries once, so that
 * no outage keeps the user's middleware open. Returns false when that fails.
 */
async function keepResult(ctx: MessageContext, run: JobRun): Promise<boolean> {
  if (run.returned?.result === undefined) return true;
  const writing = ctx.untimed(run.write({ ...run.returned, state: "running" }));
  return await writing.then(() => true, () => false);
}

/** A message without such an id runs, and has no record. */
function hasUsableId({ messageId }: MessageContext): boolean {
  return messageId !== "" && messageId.length <= MAX_ID_LENGTH;
}

/** Returns the change of the record after an attempt that threw. The hook stores a final failure. */
function changeAfter(
  error: unknown,
  ctx: MessageContext,
  run: JobRun,
  maxAttempts: number,
): Change | undefined {
  const { reason } = ctx.runAbort;
  // After a lost lease or a stop, the job belongs to the next worker.
  if (reason !== undefined && codeOf(reason) !== "handler_timeout") return undefined;
  const code = codeOf(forWorker(error));
  if (code === "deferred" || code === "dependency") {
    return run.hasWritten ? { state: "waiting" } : undefined;
  }
  if (endsForGood(error, ctx.attempt, maxAttempts)) {
    return run.hasNewProgress ? { state: "running" } : undefined;
  }
  return { state: "retrying", error: errorOf(error) };
}

/** The time of the store is not the handler's, and its failure uses no attempt. */
function stored<T>(ctx: MessageContext, work: Promise<T>): Promise<T> {
  return ctx.untimed(work.catch(storeFailed));
}

function storeFailed(cause: unknown): never {
  throw new PartialOutageError(messageOf(cause), { cause });
}
