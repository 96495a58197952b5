/**
 * Takes a connection out of a `postgres` 3 pool before `postgres3_begin.ts` sends a BEGIN on it.
 *
 * The client's `begin` reserves its connection in the BEGIN's `onexecute` hook, but the client
 * skips that hook when the connection's pipeline is full. The connection then stays in the pool,
 * inside a transaction that nobody commits. Here the hook is on an empty statement instead, which
 * can safely be repeated until the hook runs.
 *
 * The client's `reserve` is no alternative. It never resolves with `fetch_types: false` or if a
 * connection closes while it waits, and it does not report the loss of the connection.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { isConnectionLoss } from "./postgres_transaction.ts";

/** A `postgres` query. It is lazy: awaiting it calls `handler`, which sends it. */
export interface Query extends Promise<unknown> {
  handler: (query: Query) => void;
  strings: readonly string[];
  readonly options: { onexecute?: (connection: Connection) => void };
  readonly cancelled: unknown;
  reject(error: unknown): void;
}

/** A `postgres` 3 client. It is both a connection pool and the tag for SQL templates. */
export interface Pool {
  (...args: unknown[]): unknown;
  readonly options: { readonly max_pipeline: number };
  unsafe(...args: unknown[]): Query;
  file(...args: unknown[]): Query;
}

/** The client's internal connection object, which the `onexecute` hook receives. */
interface Connection {
  /** Sends a query. Returns a truthy value if another query may follow immediately. */
  execute(query: Query): unknown;
  /**
   * Called when all queries have been answered. If no transaction is open then, the client clears
   * this callback and pools the connection instead, unless the callback has a `release` property.
   */
  reserved: (() => void) | null;
  onclose: ((error: unknown) => void) | null;
}

/**
 * A connection reserved for one transaction. There is no release method: the pool takes the
 * connection back when the server reports that the transaction is over.
 */
export class HeldConnection {
  readonly #closed: PromiseWithResolvers<never> = Promise.withResolvers();
  readonly #becameIdle: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #connection: Connection;
  readonly #sendToPool: (query: Query) => void;
  readonly #backlog: Query[] = [];
  #isPipelineFull = false;
  #closeError: unknown;

  /** Reserves a connection and waits until it is idle. Its first query must then be the BEGIN. */
  static async from(pool: Pool): Promise<HeldConnection> {
    if (!(pool.options.max_pipeline > 0)) {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot begin a transaction: version 3 of the 'postgres' package needs a " +
          "'max_pipeline' above 0; remove that option to use its default",
      );
    }
    let heldConnection: HeldConnection | undefined;
    while (heldConnection === undefined) {
      const emptyQuery = pool.unsafe(";");
      emptyQuery.options.onexecute = (connection) => {
        heldConnection = new HeldConnection(connection, emptyQuery.handler);
      };
      await emptyQuery.catch((error) => {
        if (heldConnection === undefined || isConnectionLoss(error)) throw error;
      });
    }
    // After a schema change, the client may retry an earlier prepared query after the empty
    // statement. Until that retry is answered too, `send` would pass the BEGIN to the pool.
    await Promise.race([heldConnection.#becameIdle.promise, heldConnection.closed]);
    return heldConnection;
  }

  private constructor(connection: Connection, sendToPool: (query: Query) => void) {
    this.#connection = connection;
    this.#sendToPool = sendToPool;
    this.closed.catch(() => {});
    // The empty statement finishes outside a transaction, so the first callback needs `release` to
    // keep the connection out of the pool (see `Connection.reserved`). The next, `#sendQueued`,
    // has no such property, so the pool takes the connection back after the transaction.
    const onFirstIdle = (): void => {
      connection.reserved = this.#sendQueued;
      this.#becameIdle.resolve();
    };
    connection.reserved = Object.assign(onFirstIdle, { release: true });
    connection.onclose = (error) => {
      this.#closeError = error;
      this.#closed.reject(error);
      this.#sendQueued();
    };
  }

  /** Rejects when the connection is lost. */
  get closed(): Promise<never> {
    return this.#closed.promise;
  }

  /** Sends a query when the pipeline (the queries that await a response) has room for it. */
  send(query: Query): void {
    if (query.cancelled) return;
    if (this.#closeError !== undefined) return query.reject(this.#closeError);
    // If the user has sent their own COMMIT, the connection may now belong to another transaction.
    if (this.#connection.reserved !== this.#sendQueued) return this.#sendToPool(query);
    if (this.#isPipelineFull) this.#backlog.push(query);
    else this.#isPipelineFull = !this.#connection.execute(query);
  }

  readonly #sendQueued = (): void => {
    this.#isPipelineFull = false;
    while (!this.#isPipelineFull && this.#backlog.length > 0) this.send(this.#backlog.shift()!);
  };
}
