/**
 * Calls a job's handler, inside the plugins. Before that, it lets the job create its _parts_ (the
 * jobs that it waits for), or checks that they are done. Afterwards it captures the result.
 * It also decrypts what the handler reads, and starts the encryption of what it reports.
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
import { messageOf } from "../../core/thrown.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { TextEncryption } from "../../runtime/api/text_encryption.ts";
import { type Groups, type Part, statusesOf } from "./groups.ts";
import type { JobRun } from "./job_run.ts";
import { Opener } from "./opening.ts";
import { type HandlerOutput, hasOutput, toStorable } from "./output_fields.ts";
import { assertPartsAreDone, partsGoneError, partsUnreadableError } from "./part_check.ts";
import { guardResults } from "./part_results.ts";
import { isFinal, type JobRecord, toStoredMessage } from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { restartIf } from "./restarting.ts";
import { Sealed } from "./sealed.ts";
import { findInheritedEncryption, Sealer } from "./sealing.ts";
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
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #splitter: Splitter;
  /** The URNs that have already caused a warning about a result that cannot be stored. */
  readonly #warnedUrns: Map<string, true> = new BoundedMap(1_000);

  constructor(client: ClientInternals, records: Records, groups: Groups, splitter: Splitter) {
    this.#client = client;
    this.#records = records;
    this.#groups = groups;
    this.#splitter = splitter;
  }

  /** @param run Undefined for a message without a usable id, which has no record. */
  async call(
    { handler, after, allowFailedParts }: JobRoute,
    data: unknown,
    ctx: MessageContext,
    run: JobRun | undefined,
  ): Promise<void> {
    // A middleware may have caught the end of this run, and called `next` again.
    ctx["~run"].throwIfRerunRequested();
    const createsParts = after !== undefined;
    // The restart happens here, inside the plugins. Any earlier, a message that `idempotent` skips
    // would wipe the old result.
    if (run && startsOver(run, run.storedJob.record, createsParts)) {
      await awaitStore(ctx, this.#restart(ctx, run, createsParts));
      assertMayContinue(ctx, run);
    }
    let checkedParts: readonly Part[] | undefined;
    if (run?.isParent && !allowFailedParts) checkedParts = await this.#checkParts(ctx, run);
    const encryption = ctx["~encryption"] ??
      findInheritedEncryption(this.#client, run?.storedJob.record);
    if (run && encryption) this.#startSealing(ctx, run, encryption);
    const storedProgress = run?.lastProgress;
    const lastProgress = storedProgress instanceof Sealed
      ? await ctx.untimed(this.#openerFor(ctx, run!).open(storedProgress))
      : storedProgress && structuredClone(storedProgress);
    const jobContext = this.#toJobContext(ctx, run, checkedParts, lastProgress);
    if (run) run.hasStarted = true;
    let output: HandlerOutput;
    try {
      if (after && !run?.isParent) {
        ctx["~run"].isSplitting = true;
        await this.#splitter.split(ctx, run, () => after(data, jobContext));
        assertMayContinue(ctx, run!);
        ctx["~run"].isSplitting = false;
      }
      output = this.#toOutput(await handler(data, jobContext), ctx, run);
    } catch (error) {
      // The worker redacts errors only if something was decrypted before this call.
      throw ctx.redactError(error);
    }
    if (run) run.handlerOutput = output;
    if (run?.hasLateProgress && !run.isCancelled) warnOfLateProgress(ctx);
    if (ctx["~run"].reason) throw ctx["~run"].reason;
    // If `withTransaction` has committed the mark, store the result now: middleware may still fail.
    if (run && ctx["~run"].hasMark && ctx.hasUserMiddleware) await tryStoreResult(ctx, run);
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
    if (ctx["~run"].reason) throw ctx["~run"].reason;
    assertPartsAreDone(ctx, parentRecord.group!, parts, this.#records.now());
    const areAllDone = parts.every(({ record }) => record?.state === "done");
    run.recentParts = areAllDone ? parts : undefined;
    return run.recentParts;
  }

  /**
   * Returns what to store for a handler's return value. A one-expression handler may return a value
   * that cannot be stored, such as a `Response`. Its work has still succeeded, so the job is done,
   * and its record gets the reason instead.
   */
  #toOutput(value: unknown, ctx: MessageContext, run: JobRun | undefined): HandlerOutput {
    // A handler that was skipped because of its mark returns nothing. Keep the stored result then.
    if (value === undefined) return {};
    try {
      const maxBytes = run?.storedJob.record?.maxResultBytes;
      const result = toStorable(value, "result", hasPersonalData(ctx, run), maxBytes);
      return { result, resultError: undefined };
    } catch (error) {
      return this.#refuseResult(error, ctx);
    }
  }

  #refuseResult(error: unknown, ctx: MessageContext): HandlerOutput {
    const resultError = describeRefusal(error, ctx);
    if (!this.#warnedUrns.has(ctx.urn)) {
      this.#warnedUrns.set(ctx.urn, true);
      const message = `${resultError}; such '${ctx.urn}' jobs are done, but jobs.result() rejects`;
      ctx.emit({ level: "warn", type: "warning", code: "resultIgnored", message });
    }
    return { result: undefined, resultError };
  }

  /** Has the run's result and progress encrypted from now on. */
  #startSealing(ctx: MessageContext, run: JobRun, encryption: TextEncryption): void {
    const refusal = (field: string, error: unknown): Error =>
      new Error(`Cannot encrypt the ${field} of a job: ${messageOf(error)}`);
    const isInherited = !ctx["~encryption"] &&
      findInheritedEncryption(this.#client, run.storedJob.record) !== undefined;
    run.sealer ??= new Sealer(this.#client, ctx, encryption, isInherited, {
      ofResult: (error) => this.#refuseResult(refusal("result", error), ctx),
      ofProgress: (error) => warnOfIgnoredProgress(refusal("progress", error), ctx, run),
    });
  }

  /** Whatever a handler makes of a decrypted value is personal data too, including an error. */
  #openerFor(ctx: MessageContext, run: JobRun): Opener {
    const openedValues: unknown[] = [];
    return new Opener(this.#client, (encryption, value) => {
      openedValues.push(value);
      // The redactor below sees the list grow, so only the first value has to set it up.
      if (openedValues.length > 1) return;
      this.#startSealing(ctx, run, encryption);
      const redact = (error: unknown): unknown => encryption.redactOutputs(error, openedValues);
      ctx.cleanErrors(Object.assign(redact, { values: () => openedValues }));
    });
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
    let pendingYield: Promise<void> | undefined;
    return Object.assign(ctx, {
      lastProgress,
      // Never throws: that would fail a healthy job, or crash the process if called in a callback.
      progress(value: unknown): Promise<void> {
        try {
          run?.progress(toStorable(value, "progress", hasPersonalData(ctx, run)));
        } catch (error) {
          warnOfIgnoredProgress(error, ctx, run!);
        }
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
    const statuses = await this.#openerFor(ctx, run).openStatuses(statusesOf(parts, parentRecord));
    return guardResults(statuses, parts);
  }
}

function hasPersonalData(ctx: MessageContext, run: JobRun | undefined): boolean {
  return run?.sealer !== undefined || ctx["~encryption"] !== undefined;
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
  const workerRun = ctx["~run"];
  if (run.role === "duplicate") {
    requestRerun(ctx, new DeferError(0, `job '${ctx.messageId}' is waiting for its parts`));
  }
  if (workerRun.reason) throw workerRun.reason;
  if (run.isSuperseded) {
    // The next delivery drops the message.
    requestRerun(ctx, new DeferError(0, `job '${ctx.messageId}' was cancelled`));
  }
  if (run.role === "successor") requestRerun(ctx, idInUseError(ctx));
}

/** Throws `error`, and stores it so that it ends the attempt even if a middleware catches it. */
function requestRerun(ctx: MessageContext, error: DeferError): never {
  ctx["~run"].rerun = error;
  throw error;
}

/**
 * Stores a result while the job is still `running`, because no attempt would produce it again after
 * a mark. It tries only once, so that an outage does not block user middleware. Returns false if
 * the write fails.
 */
export async function tryStoreResult(ctx: MessageContext, run: JobRun): Promise<boolean> {
  if (!hasOutput(run.handlerOutput)) return true;
  const writing = ctx.untimed(run.write({ ...run.handlerOutput, state: "running" }));
  return await writing.then(() => true, () => false);
}

/** Says why a value was not stored. The error may quote a key or a getter's error, so redact it. */
function describeRefusal(error: unknown, ctx: MessageContext): string {
  return toStoredMessage(ctx.redactError(error));
}

/** Warns once for each run that its progress is not stored. */
function warnOfIgnoredProgress(error: unknown, ctx: MessageContext, run: JobRun): void {
  if (run.hasWarnedOfProgress) return;
  run.hasWarnedOfProgress = true;
  const message = `${describeRefusal(error, ctx)} (job '${ctx.messageId}')`;
  ctx.emit({ level: "warn", type: "warning", code: "progressIgnored", message });
}

/** Warns of progress after an abort. It is stored anyway: it may be a checkpoint in `finally`. */
function warnOfLateProgress(ctx: MessageContext): void {
  const message = `Job '${ctx.messageId}' reported progress after ctx.signal aborted, and then ` +
    "returned. That progress may include work that was not done, so an attempt that resumes from " +
    "ctx.lastProgress may skip work. To prevent this, call ctx.signal.throwIfAborted() before " +
    "ctx.progress()";
  ctx.emit({ level: "warn", type: "warning", code: "abortIgnored", message });
}
