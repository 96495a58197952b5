/**
 * Has a job's result stored before its _mark_, which the idempotency plugin writes when a message
 * is handled. The plugin skips a marked message, so no later attempt could produce the result
 * again. The order cannot be kept if the handler has already committed the mark with
 * `withTransaction`.
 *
 * The plugin calls `beforeMark`. If no user code runs after the mark, the job is done. Otherwise
 * only the result is stored. If that write fails, the mark is _postponed_ until the job's last
 * write.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import type { JobRun } from "./job_run.ts";
import type { LastWrites } from "./last_writes.ts";
import { hasOutput } from "./output_fields.ts";
import type { Records } from "./record_store.ts";

/** Guards the mark of one delivery. */
export class MarkGuard {
  readonly #ctx: MessageContext;
  readonly #run: JobRun;
  readonly #records: Records;
  readonly #lastWrites: LastWrites;
  /** Resolves to true to write the postponed mark, and to false to skip it. */
  #postponed: PromiseWithResolvers<boolean> | undefined;

  constructor(ctx: MessageContext, run: JobRun, records: Records, lastWrites: LastWrites) {
    this.#ctx = ctx;
    this.#run = run;
    this.#records = records;
    this.#lastWrites = lastWrites;
  }

  get isPostponed(): boolean {
    return this.#postponed !== undefined;
  }

  /** @param middleware The middleware in whose name the slot is freed once only writes remain. */
  async beforeMark(
    isMarkLastStep: boolean,
    middleware: object,
  ): Promise<{ later: Promise<boolean> } | undefined> {
    const ctx = this.#ctx;
    const run = this.#run;
    if (isMarkLastStep) {
      ctx.leaveSlot(middleware, "mark");
      await this.#lastWrites.writeWithRetries(ctx, () => run.write(run.completion));
    } else if (hasOutput(run.handlerOutput)) {
      const isStored = await tryStoreResult(ctx, run);
      if (!isStored) this.#postponed ??= Promise.withResolvers();
    } else if (!this.#records.link.calls.isDown) {
      // With no result to write, only a read can reveal a cancel. Skip it if the store is down.
      await ctx.untimed(run.checkForCancel());
    }
    // Throwing prevents the mark, so that the id of a cancelled job can be used again.
    if (run.isCancelled) throw ctx["~run"].reason;
    return this.#postponed && { later: this.#postponed.promise };
  }

  /** Has a postponed mark written, unless the job is cancelled. Call it after the last write. */
  allowPostponed(): void {
    this.#postponed?.resolve(!this.#run.isCancelled);
  }

  /** Skips a postponed mark, unless it has been allowed. */
  close(): void {
    this.#postponed?.resolve(false);
  }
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
