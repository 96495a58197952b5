/**
 * Guards a transaction of the `postgres` package, or of `Bun.sql`, which has the same API.
 *
 * If `postgres` 3 loses its connection during a transaction, it reconnects. Later statements, and
 * the client's own COMMIT or ROLLBACK, would then run in another session. To prevent that:
 *
 * - The work receives a proxy of the transaction, which rejects queries once the transaction's
 *   `TransactionScope` has ended.
 * - After a lost connection, the callback of `begin` never settles, so the client sends neither
 *   COMMIT nor ROLLBACK.
 *
 * @module
 */

import { codeOf, orUndefined } from "../../core/thrown.ts";
import { type Copies, copiesByClient, resetIdleTimeoutOnRead, trackCopy } from "./postgres_copy.ts";
import type { TransactionScope } from "./transaction_scope.ts";

/** A lazy query: awaiting it calls `handler`, which sends it. `Bun.sql` queries have no handler. */
interface Query extends Promise<unknown> {
  handler?: (query: Query) => void;
  readonly active: boolean;
  reject(error: unknown): void;
  cancel(): unknown;
  /**
   * Version 3 only. Its `cancel` calls this and discards the promise, whose rejection would then
   * crash the process.
   */
  readonly canceller?: ((query: Query) => unknown) | null;
}

type Callable = (...args: unknown[]) => unknown;

const CONNECTION_LOST_CODE =
  /^((ERR_POSTGRES_)?CONNECTION_(CLOSED|DESTROYED|ENDED)|ECONN(RESET|ABORTED)|EPIPE|ETIMEDOUT)$/;

/**
 * Runs `work` in a guarded transaction.
 *
 * @param scope Tracks whether the transaction is still open.
 * @param begin The client's `begin`, or its replacement.
 * @param work Receives the guarded transaction, and must run inside `scope.run`.
 * @param setsIdleTimeout True if `work` sets an idle timeout for the transaction.
 */
export async function inPostgresTransaction<Tx extends object, T>(
  scope: TransactionScope,
  begin: (callback: (tx: Tx) => Promise<void>) => Promise<unknown>,
  work: (tx: Tx) => Promise<T>,
  setsIdleTimeout: boolean,
): Promise<T> {
  const pendingQueries = new Set<Query>();
  let workResult: Promise<T> | undefined;
  let hasWorkFailed = false;
  try {
    await begin(async (tx) => {
      try {
        workResult = work(
          guardTransaction(tx, scope, pendingQueries, {
            streams: new Map(),
            hasIdleTimeout: setsIdleTimeout,
          }),
        );
        await workResult;
      } catch (error) {
        if (scope.lost) return await waitForever();
        hasWorkFailed = true;
        // Cancel the running statement, because the ROLLBACK would have to wait for it.
        for (const query of pendingQueries) if (query.active) void cancelQuietly(query);
        throw error;
      }
    });
  } catch (error) {
    // Detect a lost connection. If the scope is still open, the work is still running, and nothing
    // else makes `begin` reject then. If the work has succeeded, the COMMIT's error decides.
    if (scope.endedError === undefined || (!hasWorkFailed && isConnectionLoss(error))) {
      scope.markConnectionLost(error);
    }
    await workResult?.catch(() => {});
    throw error;
  }
  return await workResult!;
}

/** Returns a proxy of `tx` that rejects queries once `scope` has ended. */
function guardTransaction<Tx extends object>(
  tx: Tx,
  scope: TransactionScope,
  pendingQueries: Set<Query>,
  copies: Copies,
): Tx {
  const trackPendingQuery = (query: Query): void => {
    pendingQueries.add(query);
    // Bypass the query's own `then`, which would send it: it may be only a fragment of another.
    Promise.prototype.then.call(
      query,
      undefined,
      (error) => isConnectionLoss(error) && scope.markConnectionLost(error),
    )
      .finally(() => pendingQueries.delete(query));
  };
  const sendIfOpen = (handler: (query: Query) => void, _this: unknown, [query]: [Query]): void => {
    const { endedError } = scope;
    if (endedError !== undefined) return query.reject(endedError);
    trackPendingQuery(query);
    trackCopy(copies, query);
    handler(query);
  };
  const guardQuery = (value: unknown): unknown => {
    const query = value as Query | undefined;
    if (typeof query?.handler === "function") {
      query.handler = new Proxy(query.handler, { apply: sendIfOpen });
      if (copies.hasIdleTimeout) resetIdleTimeoutOnRead(query, guardedTx);
    } else if (value instanceof Promise) {
      // A `Bun.sql` query has no handler to intercept, so check when it is created.
      scope.throwIfEnded();
      trackPendingQuery(query!);
    }
    return value;
  };
  // Guards the transaction that a savepoint's callback receives. Once the scope has ended, the
  // callback never settles, so that the client sends no ROLLBACK TO. The caller gets a rejection.
  const runSavepoint = (openSavepoint: Callable, args: unknown[]): Promise<unknown> =>
    new Promise((resolve, reject) => {
      scope.throwIfEnded();
      const guardCallback = (work: Callable) => async (innerTx: object): Promise<unknown> => {
        try {
          const result = work(guardTransaction(innerTx, scope, pendingQueries, copies));
          // Like the client, accept an array of queries as the callback's result.
          return await (Array.isArray(result) ? Promise.all(result) : result);
        } finally {
          if (scope.endedError !== undefined) {
            reject(scope.endedError);
            await waitForever();
          }
        }
      };
      const guardedArgs = args.map((arg) =>
        typeof arg === "function" ? guardCallback(arg as Callable) : arg
      );
      (openSavepoint(...guardedArgs) as Promise<unknown>).then(resolve, reject);
    });
  const guardedTx: Tx = new Proxy(tx, {
    apply: (target, _this, args) => guardQuery((target as Callable)(...args)),
    get(target, name): unknown {
      const member = Reflect.get(target, name) as Callable;
      if (typeof member !== "function") return member;
      switch (name) {
        case "unsafe":
        case "file":
          return (...args: unknown[]) => guardQuery(member.apply(target, args));
        case "savepoint":
          return (...args: unknown[]) => runSavepoint(member, args);
        case "notify":
          return async (...args: unknown[]) => (scope.throwIfEnded(), await member(...args));
        default:
          return member;
      }
    },
  });
  copiesByClient.set(guardedTx, copies);
  return guardedTx;
}

/** Returns true if a statement's error means that its connection is lost. */
export function isConnectionLoss(error: unknown): boolean {
  const severity = orUndefined(() => (error as { severity?: unknown }).severity);
  return severity === "FATAL" || CONNECTION_LOST_CODE.test(String(codeOf(error)));
}

async function cancelQuietly(query: Query): Promise<void> {
  try {
    await (query.canceller ? query.canceller(query) : query.cancel());
  } catch {
    // If the cancellation fails, the statement simply runs to completion.
  }
}

function waitForever(): Promise<never> {
  return new Promise(() => {});
}
