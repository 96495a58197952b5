/**
 * Tracks the calls of `withTransaction` in one _run_, a pass of a delivery through its handler.
 *
 * A table holds one _mark_ (the record that a message was handled) for each id, so only one
 * transaction can commit under it. A second would be skipped as a duplicate, and its work lost.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { Snapshot } from "./data_snapshot.ts";
import { isSameTable, type SqlStore } from "./sql_store.ts";

/** One call of a handler that `withTransaction` returned. */
export interface TransactionCall {
  readonly store: SqlStore;
  /** The key of the mark. Undefined if the message has no usable id, and so gets no mark. */
  readonly id: string | undefined;
  readonly handler: unknown;
  readonly data: unknown;
  readonly snapshot: Snapshot;
}

/** For each run, the results of its calls that have not failed. */
const resultsByRun: WeakMap<object, Map<TransactionCall, Promise<unknown>>> = new WeakMap();

/**
 * Runs a transaction, unless the run has already begun one under the same mark. A call that repeats
 * the earlier handler and data, as a retry loop does, gets the earlier result.
 *
 * @throws {NonRetriableError} if the earlier call had another handler or other data.
 */
export async function runOncePerMark(
  ctx: MessageContext,
  call: TransactionCall,
  transact: () => Promise<unknown>,
): Promise<unknown> {
  const run = ctx["~run"];
  const results = resultsByRun.get(run) ?? new Map<TransactionCall, Promise<unknown>>();
  resultsByRun.set(run, results);
  for (const [earlier, result] of results) {
    if (earlier.id !== call.id || !isSameTable(earlier.store, call.store)) continue;
    if (earlier.handler === call.handler && earlier.snapshot.matches(call.data)) return result;
    throw new NonRetriableError(
      `Cannot run a second transaction for message '${ctx.messageId}': its table marks each ` +
        "message only once. Combine the steps into one transaction, or give each step a store " +
        "with its own 'table'. To repeat one step, call withTransaction() once, outside the loop",
    );
  }
  run.unfinishedTransactions++;
  // Start after the call is recorded, so that a transaction nested in this one finds it.
  const result = Promise.resolve().then(transact);
  if (call.id !== undefined) results.set(call, result);
  try {
    await result;
    run.unfinishedTransactions--;
  } catch (error) {
    results.delete(call);
    // After an abort, the call stays unfinished, which keeps `idempotent` from writing its mark.
    if (run.reason === undefined) run.unfinishedTransactions--;
    throw error;
  }
  return result;
}
