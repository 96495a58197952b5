/**
 * Implements `withTransaction`, which commits a handler's writes together with the message's
 * _mark_, the record that it was handled. The worker first _claims_ (locks) the message, as
 * `claims.ts` describes. The transaction's last statement turns that claim into the mark, and the
 * transaction rolls back if the claim has been lost.
 *
 * @module
 */

import { BabelQueueError, NonRetriableError } from "../../core/errors.ts";
import type { JsonObject } from "../../core/envelope.ts";
import {
  deliveryOf,
  type HandlerContext,
  isWorkerContext,
  signalOf,
} from "../../runtime/api/context.ts";
import { isInstruction } from "../../runtime/delivery/outage.ts";
import type { SqlTransaction } from "../../internal/sql/executor.ts";
import type { JobTransactionState } from "../../internal/util/job_transaction.ts";
import { isReadOnly } from "../../internal/util/sql_errors.ts";
import { callAsPromise, raceAbort } from "../../internal/util/timeouts.ts";
import { boundedTransaction } from "./bounded_transaction.ts";
import {
  type Claim,
  findHeldClaim,
  lostClaimError,
  runWithClaim,
  storeOutageError,
} from "./claims.ts";
import { runWithConflictRetries } from "./conflicts.ts";
import { type Snapshot, takeSnapshot } from "./data_snapshot.ts";
import { identify } from "./identity.ts";
import { checkStore, type IdempotentOptions, resolveOptions } from "./options.ts";
import { CLAIMING_STORE_METHODS } from "./plugin.ts";
import { runOncePerMark, type TransactionEnd } from "./run_transactions.ts";
import type { SqlStore } from "./sql_store.ts";

/**
 * How many lost connections and read-only errors per delivery count as outages, and so use no
 * attempt. The message itself can be the cause, as when its handler outlasts
 * `idle_in_transaction_session_timeout`, and it must then not be retried forever.
 */
const MAX_CONNECTION_FAULTS = 3;
const connectionFaultCounts: WeakMap<object, number> = new WeakMap();

/** Handles one message inside a transaction. Its writes through `tx` commit only once. */
export type TransactionHandler<Data = JsonObject, Client = unknown, Context = HandlerContext> = (
  data: Data,
  ctx: Context,
  tx: SqlTransaction<Client>,
) => unknown;

/**
 * Runs a handler in a transaction of the store's database, and marks the message as handled in the
 * same transaction. The handler's writes through `tx` and the mark are committed together or not at
 * all, so a message never changes this database twice, even after a crash. Other side effects are
 * not covered.
 *
 * If you catch an error from the returned handler and return, the message counts as handled
 * although its writes were rolled back. A rollback by a timeout or a forced stop is still retried.
 *
 * A table holds one mark for each message, so a second transaction needs a store with its own
 * `table`, or its own `key`. So does {@linkcode idempotent}, if work after the transaction is to be
 * retried. Otherwise the second transaction, or a failure of that work, dead-letters the message. A
 * call that repeats the same handler and data only returns the first call's result.
 *
 * After a serialization failure or a deadlock the handler runs again in a new transaction, without
 * using an attempt, unless 50 tries in a row fail. Under `serializable`, even unrelated messages
 * can conflict. Under a rate limit, or if the data holds an instance of a class other than `Date`,
 * the middleware and any other code around it run again too. They then see a `DeferError`, and
 * catching it does not prevent the rerun.
 *
 * A database outage uses no attempt, unless one delivery's transaction loses its connection or hits
 * a read-only server four times. If the worker's machine disappears, the database aborts the
 * transaction after about `leaseMs`. The same happens if a handler blocks the event loop for that
 * long. Locks can last much longer during a `COPY`, or after you call `readable()` in the
 * `postgres` driver.
 *
 * With an executor of your own, such as the manual's recipe for Prisma, a running statement may not
 * be cancelled when the handler times out, and a lost connection may use an attempt.
 *
 * When `ctx.signal` aborts, the transaction is rolled back and `tx` rejects further statements.
 * The claim is released, but MySQL keeps its locks until it notices the closed connection.
 * If {@linkcode idempotent} uses the same store, its claim is reused; otherwise the handler claims
 * the message itself.
 *
 * @param store The SQL store, whose database runs the transaction.
 * @param handler The handler; `tx.client` is the database client's own transaction object.
 * @param options As for {@linkcode idempotent}. If the plugin holds the claim, its options apply
 *   instead, unless `key` returns another key than the plugin's.
 * @returns The handler for `bq.handle` or `jobs.handle`. It passes on what `handler` returns.
 * @throws {BabelQueueError} `invalid_option` if `store` is not a SQL store or an option is invalid.
 *
 * @example Reduce the stock exactly once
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
  checkStore(store, [...CLAIMING_STORE_METHODS, "complete"]);
  const settings = resolveOptions(options);
  const wrappedHandler = async (data: Data, ctx: Context): Promise<unknown> => {
    if (Array.isArray(data) && !("messageId" in ctx)) {
      const reason = "it marks one message; use 'handle', or the plugin 'idempotent'";
      throw new BabelQueueError(
        "unsupported",
        `Cannot use 'withTransaction' for a batch: ${reason}`,
      );
    }
    // After a conflict, a `RerunError` asks the worker to rerun the message with freshly decoded
    // data. User code may have caught that error, and be calling again with the modified data.
    if (isWorkerContext(ctx)) ctx["~run"].throwIfRerunRequested();
    if (isWorkerContext(ctx) && ctx["~run"].isListingParts) {
      throw new NonRetriableError(
        "Cannot use 'withTransaction' in a job's 'after': it would mark the message as handled, " +
          "and the job's handler would be skipped. Commit those writes in an ordinary transaction",
      );
    }
    const ownIdentity = identify(ctx, settings.key);
    const heldClaim = findHeldClaim(ctx, store, settings.key && ownIdentity?.id);
    const snapshot = takeSnapshot(data);
    const job = jobHandledBy(wrappedHandler, ctx);
    const transact = async (): Promise<TransactionEnd> => {
      let result: unknown;
      let handlerRan = false;
      const runHandler = async (tx: SqlTransaction<Client>): Promise<void> => {
        handlerRan = true;
        if (job) job.transaction = tx;
        try {
          const call = handler(data, ctx, tx);
          // An abort rolls the transaction back without waiting for the handler.
          if (isWorkerContext(ctx)) ctx["~run"].permits?.holdDuring(call);
          result = await call;
        } finally {
          // A custom executor may use the same client for another caller's transaction.
          if (job?.transaction === tx) job.transaction = undefined;
        }
      };
      const work = (claim?: Claim): Promise<void> =>
        runInTransaction(
          store,
          ctx,
          claim,
          claim?.leaseMs ?? settings.leaseMs,
          snapshot,
          runHandler,
        );
      await (heldClaim ? work(heldClaim) : runWithClaim(store, settings, ctx, ownIdentity, work));
      if (!handlerRan && isWorkerContext(ctx)) ctx["~run"].wasSkippedByMark = true;
      return { wasSkipped: !handlerRan, result };
    };
    if (!isWorkerContext(ctx)) return (await transact()).result;
    const id = (heldClaim ?? ownIdentity)?.id;
    return await runOncePerMark(ctx, { store, id, handler, data, snapshot, settings }, transact);
  };
  return wrappedHandler;
}

/**
 * Returns the running job if `handler` is its whole handler. Any other job may work on after the
 * commit, so a publish of its id in the transaction is a duplicate, and not its next run.
 */
function jobHandledBy(handler: unknown, ctx: HandlerContext): JobTransactionState | undefined {
  if (!isWorkerContext(ctx)) return undefined;
  const job = ctx["~run"].job as JobTransactionState | undefined;
  return job?.handler === handler ? job : undefined;
}

/** Runs the handler and writes the mark in one transaction, which `ctx.signal` can abort. */
async function runInTransaction<Client>(
  store: SqlStore<Client>,
  ctx: HandlerContext,
  claim: Claim | undefined,
  leaseMs: number,
  snapshot: Snapshot,
  runHandler: (tx: SqlTransaction<Client>) => unknown,
): Promise<void> {
  if (claim !== undefined) {
    // Under REPEATABLE READ, the transaction cannot mark a row that has changed since it began. So
    // write future extensions to a separate row, and wait for any extension in flight.
    claim.extendBeside = (leaseMs) => store.extend(claim.id, claim.token, leaseMs, true);
    await claim.extending;
  }
  const signal = signalOf(ctx);
  // The latest try's transaction. Undefined before the first try, or if the try could not begin.
  let lastTx: SqlTransaction<Client> | undefined;
  const tryOnce = async (): Promise<void> => {
    // Before a retry, check the claim: the conflict may have been with a worker that took it over.
    const mayRun = lastTx === undefined || claim === undefined ||
      await store.extend(claim.id, claim.token, leaseMs);
    if (!mayRun) throw lostClaimError(claim.id);
    if (lastTx !== undefined) snapshot.restore();
    lastTx = undefined;
    await boundedTransaction(store.executor, leaseMs, signal, async (tx) => {
      lastTx = tx;
      // Race against the signal here too, because a custom executor may ignore it.
      await raceAbort(callAsPromise(async () => await runHandler(tx)), signal);
      signal.throwIfAborted();
      if (claim === undefined) return;
      // Write the mark last, so that its row is locked as briefly as possible.
      if (!await store.complete(tx, claim.id, claim.token, claim.ttlMs, claim.consumer)) {
        throw lostClaimError(claim.id);
      }
    });
  };
  try {
    // Under SERIALIZABLE, even the marks of unrelated messages conflict, so a conflict must not use
    // an attempt.
    await runWithConflictRetries(ctx, snapshot.isComplete, tryOnce);
  } catch (error) {
    const isConnectionFault = lastTx?.lost === true || (isReadOnly(error) && !isInstruction(error));
    // Unless the signal aborted, a failure to begin is an outage. An outage uses no attempt.
    const isOutage = lastTx === undefined ||
      (isConnectionFault && incrementConnectionFaults(ctx) <= MAX_CONNECTION_FAULTS);
    if (signal.aborted || !isOutage) throw error;
    throw storeOutageError(`run the transaction of message '${ctx.messageId}'`, error);
  }
  if (claim === undefined) return;
  claim.isMarked = true;
  claim.wasAbortedInCommit = signal.aborted;
  if (isWorkerContext(ctx)) ctx["~run"].hasMark = true;
}

function incrementConnectionFaults(ctx: HandlerContext): number {
  const delivery = deliveryOf(ctx) ?? ctx;
  const count = (connectionFaultCounts.get(delivery) ?? 0) + 1;
  connectionFaultCounts.set(delivery, count);
  return count;
}
