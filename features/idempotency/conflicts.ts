/**
 * Chooses who repeats a handler's transaction after a conflict. A loop is cheapest, and repeats no code around the
 * transaction. But only the worker can read the message anew, and wait for a rate limit.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { againAfterConflict, isConflict } from "../../internal/sql/conflicts.ts";
import { type HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import { RerunError } from "../../runtime/delivery/rerun_error.ts";

/** Most runs of one attempt. After them, the conflict is its failure. */
const MAX_RUNS = 50;
/** Longest pause between two runs, in milliseconds. Its length is random, so that the rivals do not meet again. */
const MAX_PAUSE_MS = 50;

/**
 * Runs a transaction, and has it repeated after a conflict.
 *
 * @param canRestore True when `transaction` can undo all changes to the data of the message.
 * @throws {RerunError} when the worker is to repeat it.
 */
export async function outlastingConflicts(
  ctx: HandlerContext,
  canRestore: boolean,
  transaction: () => Promise<void>,
): Promise<void> {
  const run = ctx instanceof MessageContext ? ctx["~run"] : undefined;
  if (run?.rerunCount === undefined || (canRestore && !run.hasRateLimit)) {
    return await againAfterConflict(transaction);
  }
  try {
    await transaction();
  } catch (error) {
    const runs = run.rerunCount + 1;
    if (runs >= MAX_RUNS || !isConflict(error)) throw error;
    if (runs > 1) await systemClock.sleep(systemRandom() * Math.min(2 ** runs, MAX_PAUSE_MS));
    run.rerun = new RerunError(error);
    throw run.rerun;
  }
}
