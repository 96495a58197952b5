/**
 * The way of a job through a worker. A plugin or a schema can end a message before its handler, so there are three parts:
 *
 * - `around`, outside of all plugins, drops a cancelled job, and stores how an attempt has ended. A middleware of the
 *   user can still fail after the handler, so a job is `done` only when all of them have returned.
 * - `inside`, around the handler, takes the result. It is stored before an idempotency mark, which would hide it.
 * - `failed` is the hook `onFinalFailure`.
 *
 * @module
 */

import { codeOf, messageOf } from "../../core/thrown.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { runOf, setSaveProgress } from "../../runtime/api/other_releases.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";
import { endsForGood } from "../../runtime/delivery/decide.ts";
import { forWorker, PartialOutageError } from "../../runtime/delivery/outage.ts";
import { followsDropped, inheritedCancel, markDropped } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { type Change, JobRun } from "./job_run.ts";
import {
  expiryOf,
  isFinal,
  type JobRecord,
  MAX_ID_LENGTH,
  type Retention,
  storable,
} from "./record.ts";
import type { Found, Records } from "./records.ts";
import { letPartsStart, REDRIVE_WAIT_MS } from "./redrive_wait.ts";
import { isOfOtherStart } from "./starts.ts";
import type { JobContext, JobHandler } from "./types.ts";

/** A parent waits so many milliseconds for redriven parts in its worker, and then on the broker. */
const PARENT_WAIT_MS = 60_000;

/** Runs the jobs of one client. */
export class JobWorker {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #retention: Retention;
  /** By the abort of each run, which all of its contexts share. */
  readonly #runs: WeakMap<object, JobRun> = new WeakMap();
  /** The deliveries whose failure is stored. The user's hook may run again when the id is another job's. */
  readonly #failed: WeakSet<object> = new WeakSet();
  /** True when the last read of a record has failed. */
  #hasFailed = false;
  /** The runs whose last write has failed. */
  readonly #unstored: Set<object> = new Set();
  /** The URNs whose result was not JSON. */
  readonly #warned: Map<string, true> = new BoundedMap(1_000);

  constructor(records: Records, groups: Groups, retention: Retention) {
    this.#records = records;
    this.#groups = groups;
    this.#retention = retention;
    records.runsJobs = true;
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
    if (run.isSuperseded) return;
    const { record } = run.found;
    if (record?.state === "failed" || record?.group) await this.#prepare(ctx, run, record);
    // While results cannot be stored, a handler starts only after a write of its job has succeeded.
    if (this.#unstored.size > 0) await stored(ctx, run.write({ state: "running" }));
    let ending: PromiseWithResolvers<boolean> | undefined;
    runOf(ctx).beforeMark = async (isLast) => {
      if (isLast) {
        leaveSlot();
        await this.#lastWrite(ctx, () => run.write({ ...run.returned, state: "done" }));
      } else if (run.returned?.result === undefined) {
        // With no result to write, only a read shows a cancel. The mark does not wait for a store that is down.
        if (!this.#records.link.calls.isDown) await ctx.untimed(run.look());
      } else if (!await keepResult(ctx, run)) ending ??= Promise.withResolvers();
      // Without an idempotency mark, the id can be used again.
      if (run.isCancelled) throw runOf(ctx).reason;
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

  /**
   * Revives a job that is redriven, and lets a parent wait for parts that run again.
   *
   * @throws {ClaimedError} while a part runs again.
   */
  async #prepare(ctx: MessageContext, run: JobRun, record: JobRecord): Promise<void> {
    if (record.state === "failed") {
      // The parent first: if this worker dies in between, the next one still finds a failed part.
      await stored(ctx, this.#groups.partChanged(ctx.messageId, { ...record, state: "running" }));
      // Parts that were redriven together with it start at about the same time.
      if (record.group?.failed) {
        await ctx.untimed(letPartsStart(this.#records.clock, ctx.signal));
      }
      await stored(ctx, run.write({ state: "running" }));
    }
    const current = run.found.record!;
    if (isFinal(current.state)) return;
    if (!await stored(ctx, this.#groups.awaitsParts(current, ctx.delivery.body))) return;
    if (current.state === "running") await stored(ctx, run.write({ state: "waiting" }));
    const why = `Cannot start job '${ctx.messageId}' yet: one of its parts runs again`;
    throw new ClaimedError(REDRIVE_WAIT_MS, why, { leaseMs: PARENT_WAIT_MS / 2, leftMs: 0 });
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
    // A silent store would keep each job in its slot until the timeout. The claims of timers notice its return.
    if (this.#hasFailed && calls.isDown) throw calls.error;
    let found = await this.#records.read(ctx.messageId).catch((error) => {
      this.#hasFailed = true;
      throw error;
    });
    this.#hasFailed = false;
    if (found.record?.state === "cancelled") found = await this.#renewed(ctx, found);
    const run = new JobRun(this.#records, ctx, found, this.#retention);
    this.#runs.set(runOf(ctx), run);
    return run;
  }

  /** Replaces the record of a cancelled job, if this message is a new one with its id. */
  #renewed(ctx: MessageContext, found: Found): Promise<Found> {
    const { messageId, queue, urn, delivery: { body } } = ctx;
    return this.#records.change(messageId, (record) => {
      if (!followsDropped(record, body)) return undefined;
      const anew = {
        state: "waiting",
        attempt: 0,
        queue,
        urn,
        cancelledAtMs: inheritedCancel(record, body),
        updatedAtMs: this.#records.now(),
      } as const;
      return { record: { ...anew, expiresAtMs: expiryOf(anew) } };
    }, found);
  }

  async #attempt(
    ctx: MessageContext,
    run: JobRun,
    next: () => Promise<void>,
    maxAttempts: number,
  ): Promise<void> {
    const stopFollowing = run.follow();
    const stop = (): void => {
      stopFollowing();
      setSaveProgress(runOf(ctx), undefined);
    };
    setSaveProgress(runOf(ctx), (isRequeued) => run.saveLast(isRequeued));
    const running = next();
    try {
      // A handler may never return after its timeout.
      await ctx.untilAborted(running);
    } catch (error) {
      stop();
      const change = run.isCancelled ? undefined : changeAfter(error, ctx, run, maxAttempts);
      // The attempt has its outcome, whether or not the record shows it.
      if (change) await ctx.untimed(run.write(change)).catch(() => {});
      if (!run.isCancelled) throw error;
      await running.catch(() => {});
      // The abort may have rolled back a transaction of the user's middleware.
      if (ctx.hasUserMiddleware && !runOf(ctx).hasMark) run.returned = undefined;
    } finally {
      stop();
    }
  }

  async inside(handler: JobHandler<unknown>, data: unknown, ctx: MessageContext): Promise<void> {
    const run = this.#runs.get(runOf(ctx));
    if (run) run.hasStarted = true;
    const result = this.#resultOf(await handler(data, this.#contextOf(ctx, run)), ctx);
    // A handler that has only met its mark returns nothing, and the result of the marked run stays.
    if (run) run.returned = result === undefined ? {} : { result };
    if (run?.hasLateProgress && !run.isCancelled) warnOfLateProgress(ctx);
    if (runOf(ctx).reason) throw runOf(ctx).reason;
    if (run && runOf(ctx).hasMark && ctx.hasUserMiddleware) await keepResult(ctx, run);
  }

  /** A handler of one expression returns what its library did, such as a `Response`. Its work has succeeded all the same. */
  #resultOf(value: unknown, ctx: MessageContext): unknown {
    try {
      return storable(value, "result");
    } catch (error) {
      if (codeOf(error) === "non_retriable") throw error;
      if (this.#warned.has(ctx.urn)) return undefined;
      this.#warned.set(ctx.urn, true);
      const message = `${messageOf(error)}; jobs of '${ctx.urn}' are done without a result`;
      ctx.emit({ level: "warn", type: "warning", code: "resultIgnored", message });
      return undefined;
    }
  }

  async failed(error: unknown, ctx: MessageContext): Promise<void> {
    if (!hasUsableId(ctx) || this.#failed.has(ctx.delivery)) return;
    const run = await stored(ctx, this.#begin(ctx));
    if (run.isSuperseded) return;
    await stored(ctx, this.#end(ctx, run, { state: "failed", failure: { error } }));
    this.#failed.add(ctx.delivery);
  }

  /** Stores the final state, if there is none yet, and tells the job that waits for this one. */
  async #end(ctx: MessageContext, run: JobRun, change: Change): Promise<void> {
    const id = ctx.messageId;
    const isOpen = !isFinal(run.found.record?.state) || run.found.record!.state === "failed";
    if (isOpen || run.lacksResult) await run.write(change);
    const record = run.found.record!;
    if (isOfOtherStart(record, run)) return;
    if (record.parentId !== undefined) await this.#groups.partChanged(id, record);
    if (run.isCancelled) {
      // A cancel may have come too late, so the record shows how far the job got.
      const ran = run.hasStarted ? { attempt: ctx.attempt, ...run.returned } : undefined;
      await markDropped(this.#records, id, run.found, { createdAtMs: run.createdAtMs, run: ran });
    } else if (record.group && record.state === "done") {
      // If this fails, the parts expire later.
      await this.#groups.expireParts(record).catch(() => {});
    }
  }

  /** It stays a `MessageContext`, which `withTransaction` needs. */
  #contextOf(ctx: MessageContext, run: JobRun | undefined): JobContext {
    let hasWarned = false;
    let turn: Promise<void> | undefined;
    return Object.assign(ctx, {
      lastProgress: structuredClone(run?.lastProgress),
      // A throw would fail a healthy job, or end the process from a callback.
      progress(value: unknown): Promise<void> {
        try {
          run?.progress(storable(value, "progress"));
        } catch (error) {
          const message = `${messageOf(error)} (job '${ctx.messageId}')`;
          if (!hasWarned) {
            ctx.emit({ level: "warn", type: "warning", code: "progressIgnored", message });
          }
          hasWarned = true;
        }
        return (turn ??= ctx.turn()?.then(() => turn = undefined)) ?? Promise.resolve();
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

/** The progress is stored all the same, because a checkpoint in `finally` looks no different. */
function warnOfLateProgress(ctx: MessageContext): void {
  const message = `Job '${ctx.messageId}' reported progress after ctx.signal aborted, and then ` +
    "returned, so a run that goes on from ctx.lastProgress may skip work; " +
    "call ctx.signal.throwIfAborted() before ctx.progress()";
  ctx.emit({ level: "warn", type: "warning", code: "abortIgnored", message });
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
  const { reason } = runOf(ctx);
  // After a lost lease or a stop, the job belongs to the next worker.
  if (reason !== undefined && codeOf(reason) !== "handler_timeout") return undefined;
  const code = codeOf(forWorker(error));
  if (code === "deferred" || code === "dependency") {
    return run.hasWritten || run.hasNewProgress ? { state: "waiting" } : undefined;
  }
  if (endsForGood(error, ctx.attempt, maxAttempts)) {
    return run.hasNewProgress ? { state: "running" } : undefined;
  }
  return { state: "retrying", failure: { error } };
}

/** The time of the store is not the handler's, and its failure uses no attempt. */
function stored<T>(ctx: MessageContext, work: Promise<T>): Promise<T> {
  return ctx.untimed(work.catch(storeFailed));
}

function storeFailed(cause: unknown): never {
  throw new PartialOutageError(messageOf(cause), { cause });
}
