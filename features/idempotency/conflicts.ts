/**
 * Repeats the transaction of a `withTransaction` handler after a _conflict_: a serialization
 * failure or a deadlock.
 *
 * Retrying here is cheapest, and does not repeat the code around the transaction. But only the
 * worker can wait for a rate limit, or decode the message again if the handler's changes to its
 * data cannot be undone. In those cases, a `RerunError` asks the worker to rerun the whole message.
 * User code sees that error as a `DeferError`. Each run counts towards rate limits, and a rerun
 * emits no event.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { isConflict, retryOnConflict } from "../../internal/sql/conflicts.ts";
import { type HandlerContext, isWorkerContext } from "../../runtime/api/context.ts";
import { RerunError } from "../../runtime/delivery/rerun_error.ts";

/** Maximum number of runs per attempt. A conflict in the last run fails the attempt. */
const MAX_RUNS = 50;
/** Maximum pause between runs. Pauses are random, so that the transactions do not collide again. */
const MAX_PAUSE_MS = 50;

/**
 * Runs a transaction, and arranges for it to be repeated after a conflict.
 *
 * @param canRestoreData True if `transaction` can undo all of the handler's changes to `ctx.data`.
 * @throws {RerunError} if the worker must run the message again.
 */
export async function runWithConflictRetries(
  ctx: HandlerContext,
  canRestoreData: boolean,
  transaction: () => Promise<void>,
): Promise<void> {
  const run = isWorkerContext(ctx) ? ctx["~run"] : undefined;
  // Without `rerunCount`, as in a hook, there is no way to ask the worker for a rerun.
  if (run?.rerunCount === undefined || (canRestoreData && !run.hasRateLimit)) {
    return await retryOnConflict(transaction);
  }
  try {
    await transaction();
  } catch (error) {
    const runs = run.rerunCount + 1;
    if (runs >= MAX_RUNS || !isConflict(error)) throw error;
    if (runs > 1) await systemClock.sleep(systemRandom() * Math.min(2 ** runs, MAX_PAUSE_MS));
    // Record the request, so that the rerun happens even if user code catches the error.
    run.rerun = new RerunError(error);
    throw run.rerun;
  }
}
