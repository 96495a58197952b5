/**
 * Tracks the calls of `withTransaction` in one _run_, a pass of a delivery through its handler.
 *
 * A table holds one _mark_ (the record that a message was handled) for each id, so only one
 * transaction can commit under it. A second would be skipped as a duplicate, and its work lost.
 * With one executor, that is known before the second begins. Whether two executors reach one table
 * takes several store calls to find out, so it is tested only after a transaction has been skipped.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { storeOutageError, withStoreTimeout } from "./claims.ts";
import type { Snapshot } from "./data_snapshot.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import { storesShareClaims } from "./shared_claims.ts";
import { isOtherTable, isSameTable, type SqlStore } from "./sql_store.ts";

/** One call of a handler that `withTransaction` returned. */
export interface TransactionCall {
  readonly store: SqlStore;
  /** The key of the mark. Undefined if the message has no usable id, and so gets no mark. */
  readonly id: string | undefined;
  readonly handler: unknown;
  readonly data: unknown;
  readonly snapshot: Snapshot;
  readonly settings: ResolvedIdempotentOptions;
}

/** How a call ended, if it did not fail. */
export interface TransactionEnd {
  /** True if the mark already existed, so the handler did not run. */
  readonly wasSkipped: boolean;
  readonly result: unknown;
}

/** For each run, the results of its calls that have not failed. */
const resultsByRun: WeakMap<object, Map<TransactionCall, Promise<unknown>>> = new WeakMap();
/** For each run, the calls that have committed or been skipped. */
const endsByRun: WeakMap<object, Map<TransactionCall, TransactionEnd>> = new WeakMap();
/** The calls whose comparison with the earlier calls of their run has begun. */
const comparedCalls: WeakSet<TransactionCall> = new WeakSet();

/**
 * Runs a transaction, unless the run has already begun one under the same mark. A call that repeats
 * the earlier handler and data, as a retry loop does, gets the earlier result.
 *
 * @throws {NonRetriableError} if the earlier call had another handler or other data.
 */
export async function runOncePerMark(
  ctx: MessageContext,
  call: TransactionCall,
  transact: () => Promise<TransactionEnd>,
): Promise<unknown> {
  const run = ctx["~run"];
  const results = resultsByRun.get(run) ?? new Map<TransactionCall, Promise<unknown>>();
  resultsByRun.set(run, results);
  for (const [earlier, result] of results) {
    if (earlier.id !== call.id || !isSameTable(earlier.store, call.store)) continue;
    assertRepeats(ctx, call, earlier);
    return result;
  }
  run.unfinishedTransactions++;
  // Start after the call is recorded, so that a transaction nested in this one finds it.
  const result = Promise.resolve().then(async () => resultOf(ctx, call, await transact()));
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

/**
 * Returns the result of a call that has ended, unless two calls of the run share their mark. While
 * any call is still running, the comparison is left to that one, because its transaction may hold
 * the only connection of an executor that the comparison needs.
 */
async function resultOf(
  ctx: MessageContext,
  call: TransactionCall,
  end: TransactionEnd,
): Promise<unknown> {
  if (call.id === undefined) return end.result;
  const run = ctx["~run"];
  const ends = endsByRun.get(run) ?? new Map<TransactionCall, TransactionEnd>();
  endsByRun.set(run, ends.set(call, end));
  if ([...resultsByRun.get(run)!.keys()].some((other) => !ends.has(other))) return end.result;
  const allEnds = [...ends];
  let result = end.result;
  for (const [index, [later, laterEnd]] of allEnds.entries()) {
    if (comparedCalls.has(later)) continue;
    comparedCalls.add(later);
    const laterResult = await compareWithEarlier(ctx, later, laterEnd, allEnds.slice(0, index));
    if (later === call) result = laterResult;
  }
  return result;
}

/** Returns the result of `call`, or of the earlier call that it repeats under the same mark. */
async function compareWithEarlier(
  ctx: MessageContext,
  call: TransactionCall,
  end: TransactionEnd,
  earlierEnds: readonly (readonly [TransactionCall, TransactionEnd])[],
): Promise<unknown> {
  for (const [earlier, earlierEnd] of earlierEnds) {
    const mayShareMark = earlier.id === call.id && (end.wasSkipped || earlierEnd.wasSkipped);
    if (!mayShareMark || !await reachOneTable(call, earlier)) continue;
    assertRepeats(ctx, call, earlier);
    return (end.wasSkipped ? earlierEnd : end).result;
  }
  return end.result;
}

async function reachOneTable(
  { store, settings }: TransactionCall,
  other: TransactionCall,
): Promise<boolean> {
  if (isOtherTable(store, other.store)) return false;
  try {
    const comparison = storesShareClaims(store, other.store, settings.leaseMs);
    return await withStoreTimeout(comparison, settings);
  } catch (error) {
    throw storeOutageError("compare the tables of two transactions", error);
  }
}

/** Throws unless `call` has the handler and data of `earlier`, whose mark it shares. */
function assertRepeats(ctx: MessageContext, call: TransactionCall, earlier: TransactionCall): void {
  if (earlier.handler === call.handler && earlier.snapshot.matches(call.data)) return;
  throw new NonRetriableError(
    `Cannot run a second transaction for message '${ctx.messageId}': its table marks each ` +
      "message only once. Combine the steps into one transaction, or give each step a store " +
      "with its own 'table'. To repeat one step, call withTransaction() once, outside the loop",
  );
}
