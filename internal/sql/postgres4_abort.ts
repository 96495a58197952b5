/**
 * Lets a store abort its calls to a `postgres` 4 client, so that connections which have fallen
 * silent after a failover do not fill the pool.
 *
 * The client closes a connection by itself if a cancelled query gets no answer in time. Each call
 * reserves its connection, so that this cannot hit a query of the application. A transaction sends
 * its own BEGIN, because the one that the client's `begin` sends cannot be cancelled.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { sleep } from "../util/timeouts.ts";
import type { AbortableRead, AbortableWrite, SqlRunner } from "./executor.ts";
import { isPostgres4 } from "./postgres_pooler.ts";
import { TransactionScope } from "./transaction_scope.ts";

/** A query or a reservation, which `signal` cancels. */
type Cancelable<T> = PromiseLike<T> & { signal(signal: AbortSignal): PromiseLike<T> };

interface Query extends Cancelable<never> {
  /** The client's internal connection object, once the query has been sent. */
  readonly connection?: { destroy?(): void } | null;
}

interface Connection {
  unsafe(sql: string, ...args: unknown[]): Query;
}

interface Pool {
  readonly options: { readonly max: number };
  reserve(): Cancelable<Connection & { release(): void }>;
}

/** How long a cancelled query may stay unanswered. It is the client's default `cancel_timeout`. */
const CANCEL_TIMEOUT_MS = 5_000;

/**
 * Returns true for a version 4 pool with its own `begin`. A `begin` that the user has wrapped must
 * not be bypassed, because it may set a tenant's role or schema. A single connection may be inside
 * the user's transaction, which `reserve` would end.
 */
export function isPostgres4Pool(client: object): boolean {
  return isPostgres4(client) && (client as Pool).options.max > 1 &&
    String(Object(client).begin).includes("cancellable(");
}

/** Sends a query, and cancels it when `signal` aborts. */
async function runUntilAborted(query: Query, signal: AbortSignal): Promise<never> {
  const answer = Promise.resolve(query.signal(signal));
  // The client has no timeout for a query that is cancelled while it is being prepared.
  const closeIfSilent = async (): Promise<void> => {
    if (!await sleep(systemClock, CANCEL_TIMEOUT_MS, answer)) query.connection?.destroy?.();
  };
  signal.addEventListener("abort", closeIfSilent, { once: true });
  try {
    return await answer;
  } finally {
    signal.removeEventListener("abort", closeIfSilent);
  }
}

/**
 * Creates the abortable calls of a client.
 *
 * @param toRunner Adapts a connection.
 * @param beginSql Returns the statement that begins a transaction with an idle timeout.
 */
export function postgres4Calls(
  client: object,
  toRunner: (connection: { unsafe(sql: string): PromiseLike<never> }) => SqlRunner,
  beginSql: (idleTimeoutMs: number) => string,
): { readonly read: AbortableRead; readonly write: AbortableWrite } {
  const pool = client as Pool;
  const runnerUntil = (signal: AbortSignal, connection: Connection): SqlRunner =>
    toRunner({ unsafe: (...args) => runUntilAborted(connection.unsafe(...args), signal) });
  return {
    async read(work, signal) {
      const connection = await pool.reserve().signal(signal);
      try {
        return await work(runnerUntil(signal, connection));
      } finally {
        connection.release();
      }
    },
    async write(work, { signal, idleTimeoutMs }) {
      const connection = await pool.reserve().signal(signal);
      const scope = new TransactionScope(signal);
      try {
        const result = await scope.run(runnerUntil(signal, connection), connection, async (tx) => {
          await tx.execute(beginSql(idleTimeoutMs));
          return await work(tx);
        });
        await connection.unsafe("COMMIT");
        return result;
      } catch (error) {
        if (!signal.aborted) await scope.rollBack(error, () => connection.unsafe("ROLLBACK"));
        throw error;
      } finally {
        // The client closes a connection that is released inside a transaction.
        connection.release();
      }
    },
  };
}
