/**
 * Effect and mark in one transaction.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { JsonObject } from "../../core/envelope.ts";
import { deliveryOf, type HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import { isInstruction } from "../../runtime/delivery/outage.ts";
import type { SqlTransaction } from "../../internal/sql/executor.ts";
import { isReadOnly } from "../../internal/util/sql_errors.ts";
import { firstOf, promiseOf } from "../../internal/util/time_outs.ts";
import { boundedTransaction } from "./bounded_transaction.ts";
import { type Claim, claimed, claimOf, lostClaim, storeFailed } from "./claims.ts";
import { outlastingConflicts } from "./conflicts.ts";
import { type Snapshot, snapshotOf } from "./data_snapshot.ts";
import { checkStore, type IdempotentOptions, resolveOptions } from "./options.ts";
import { CLAIMING } from "./plugin.ts";
import type { SqlStore } from "./sql_store.ts";
import { isUsableId } from "./store.ts";
import { warnOfSecondTransaction } from "./warnings.ts";

/**
 * Lost connections and read-only errors of one delivery that use no attempt. A message can be the cause too, for
 * instance with a handler that outlasts `idle_in_transaction_session_timeout`, and must then not run forever.
 */
const MAX_LOSSES = 3;
const losses: WeakMap<object, number> = new WeakMap();

/** The stores in which each run has begun a transaction that has not failed. */
const usedStores: WeakMap<object, Set<object>> = new WeakMap();

/** Handles one message inside a transaction. What it does through `tx` happens exactly once. */
export type TransactionHandler<Data = JsonObject, Client = unknown, Context = HandlerContext> = (
  data: Data,
  ctx: Context,
  tx: SqlTransaction<Client>,
) => unknown;

/**
 * Runs a handler in a transaction of the store's database, and writes the mark in the same
 * transaction. The handler's writes through `tx` and the mark are committed together or not at all,
 * so a message changes this database exactly once, even after a crash. Other side effects are not
 * covered.
 *
 * A table holds one mark for each message, so a second transaction needs a store with its own
 * `table`. So does {@linkcode idempotent}, if work after the transaction is to be retried.
 *
 * After a serialization failure or a deadlock the handler runs again in a new transaction, without
 * using an attempt. Under a rate limit, or if the data holds an instance of a class, the middleware
 * and any other code around it run again too.
 *
 * When `ctx.signal` is aborted, the transaction is rolled back and `tx` refuses further statements.
 * If {@linkcode idempotent} uses the same store, its claim is reused; otherwise the handler claims
 * the message itself.
 *
 * @param store The store.
 * @param handler The handler; `tx.client` is the transaction object of the database client.
 * @param options As for {@linkcode idempotent}; ignored if the plugin has the claim.
 * @returns The handler for `bq.handle` or `jobs.handle`. It passes on what `handler` returns.
 * @throws {BabelQueueError} `invalid_option` for something that is not a SQL store, or a wrong
 *   option.
 *
 * @example Stock that is taken once
 * ```ts ignore
 * import postgres from "postgres";
 * import { sqlStore, withTransaction } from "@bq/core/idempotency";
 * import { postgresExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(postgresExecutor(postgres("postgres://app@db/shop")));
 * await store.migrate();
 * bq.handle(OrderCreated, withTransaction(store, async (order, ctx, tx) => {
 *   await tx.execute("UPDATE stock SET amount = amount - 1 WHERE sku = ?", [order.sku]);
 * }));
 * ```
 */
export function withTransaction<
  Data = JsonObject,
  Client = unknown,
  Context extends HandlerContext = HandlerContext,
>(
  store: SqlStore<Client>,
  handler: TransactionHandler<Data, Client, Context>,
  options: IdempotentOptions = {},
): (data: Data, ctx: Context) => unknown {
  checkStore(store, [...CLAIMING, "complete"]);
  const resolved = resolveOptions(options);
  return async (data, ctx) => {
    if (Array.isArray(data) && !("messageId" in ctx)) {
      const why = "it marks one message; use 'handle', or the plugin 'idempotent'";
      throw new BabelQueueError("unsupported", `Cannot use 'withTransaction' for a batch: ${why}`);
    }
    // The caller may have caught the request for a rerun, and try again with the changed data.
    if (ctx instanceof MessageContext) ctx["~run"].throwIfRerunRequested?.();
    let value: unknown;
    let hasRun = false;
    const run = async (tx: SqlTransaction<Client>): Promise<void> => {
      hasRun = true;
      value = await handler(data, ctx, tx);
    };
    const work = (claim?: Claim): Promise<void> =>
      transact(store, ctx, claim, claim?.leaseMs ?? resolved.leaseMs, snapshotOf(data), run);
    const claim = claimOf(ctx, store);
    const used = storesUsedBy(ctx);
    if (used.has(store) && isUsableId(ctx.messageId)) warnOfSecondTransaction(ctx);
    used.add(store);
    try {
      await (claim === undefined ? claimed(store, resolved, ctx, work) : work(claim));
    } catch (error) {
      used.delete(store);
      throw error;
    }
    // Two stores may stand for one table. In a retry, an earlier attempt may have done this step.
    if (!hasRun && ctx.attempt === 1 && ctx instanceof MessageContext && ctx["~run"].hasMark) {
      warnOfSecondTransaction(ctx);
    }
    return value;
  };
}

function storesUsedBy(ctx: HandlerContext): Set<object> {
  const run = ctx instanceof MessageContext ? ctx["~run"] : ctx;
  if (!usedStores.has(run)) usedStores.set(run, new Set());
  return usedStores.get(run)!;
}

/** Runs the handler and writes the mark in one transaction, which the signal of the handler ends. */
async function transact<Client>(
  store: SqlStore<Client>,
  ctx: HandlerContext,
  claim: Claim | undefined,
  leaseMs: number,
  snapshot: Snapshot,
  handle: (tx: SqlTransaction<Client>) => unknown,
): Promise<void> {
  if (claim !== undefined) {
    // Under REPEATABLE READ the transaction cannot mark a row that was changed after its start.
    claim.extendBeside = (leaseMs) => store.extend(claim.id, claim.token, leaseMs, true);
    await claim.extending;
  }
  const { signal } = ctx;
  let begun: SqlTransaction<Client> | undefined;
  const once = async (): Promise<void> => {
    // The rival may have been a worker that took the claim over.
    const mayRun = begun === undefined || claim === undefined ||
      await store.extend(claim.id, claim.token, leaseMs);
    if (!mayRun) throw lostClaim(claim.id);
    if (begun !== undefined) snapshot.restore();
    begun = undefined;
    await boundedTransaction(store.executor, leaseMs, signal, async (tx) => {
      begun = tx;
      // An executor of the user may ignore the signal.
      await firstOf(promiseOf(async () => await handle(tx)), signal);
      signal.throwIfAborted();
      if (claim === undefined) return;
      // Last, so that the row is locked for as short a time as can be.
      if (!await store.complete(tx, claim.id, claim.token, claim.ttlMs)) throw lostClaim(claim.id);
    });
  };
  try {
    // Under SERIALIZABLE even the marks of unrelated messages conflict, so a conflict must use no attempt.
    await outlastingConflicts(ctx, snapshot.isComplete, once);
  } catch (error) {
    const isLoss = begun?.lost === true || (isReadOnly(error) && !isInstruction(error));
    const ofTheStore = begun === undefined || (isLoss && countLoss(ctx) <= MAX_LOSSES);
    if (signal.aborted || !ofTheStore) throw error;
    throw storeFailed(`run the transaction of message '${ctx.messageId}'`, error);
  }
  if (claim === undefined) return;
  claim.marked = true;
  claim.wasAbortedInCommit = signal.aborted;
  if (ctx instanceof MessageContext) ctx["~run"].hasMark = true;
}

function countLoss(ctx: HandlerContext): number {
  const delivery = deliveryOf(ctx) ?? ctx;
  const count = (losses.get(delivery) ?? 0) + 1;
  losses.set(delivery, count);
  return count;
}
