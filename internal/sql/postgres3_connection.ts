/**
 * Takes a connection out of the pool of `postgres` 3, before a BEGIN is sent on it.
 *
 * The client's `begin` takes its connection in the hook `onexecute` of the BEGIN, and skips that hook when the pipeline
 * is full. The connection then stays in the pool inside a transaction that nobody commits. Here an empty statement
 * carries the hook, so a miss does no harm.
 *
 * The client's `reserve` would not do. It never resolves with `fetch_types: false` or when a connection closes while
 * it waits, and it does not tell when the connection is lost.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { endsConnection } from "./postgres_transaction.ts";

/** A query of the client. It is lazy: `handler` sends it when it is awaited. */
export interface Query extends Promise<unknown> {
  handler: (query: Query) => void;
  strings: readonly string[];
  readonly options: { onexecute?: (connection: Connection) => void };
  readonly cancelled: unknown;
  reject(error: unknown): void;
}

/** The parts of a client that are used here. */
export interface Pool {
  (...args: unknown[]): unknown;
  readonly options: { readonly max_pipeline: number };
  unsafe(...args: unknown[]): Query;
  file(...args: unknown[]): Query;
}

interface Connection {
  /** Returns true if a further query may follow at once. */
  execute(query: Query): unknown;
  /** Called when all queries are answered. Outside a transaction the pool clears it instead, unless it has `release`. */
  reserved: (() => void) | null;
  onclose: ((error: unknown) => void) | null;
}

/** A connection for one transaction. The pool takes it back when the server reports the end of that transaction. */
export class HeldConnection {
  readonly #closed: PromiseWithResolvers<never> = Promise.withResolvers();
  readonly #idle: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #connection: Connection;
  readonly #toPool: (query: Query) => void;
  readonly #waiting: Query[] = [];
  #isFull = false;
  #lostBy: unknown;

  /** Waits for an idle connection. The first query on it must be the BEGIN. */
  static async from(pool: Pool): Promise<HeldConnection> {
    if (!(pool.options.max_pipeline > 0)) {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot begin a transaction: 'postgres' 3 needs a 'max_pipeline' above 0; remove that option",
      );
    }
    let held: HeldConnection | undefined;
    while (held === undefined) {
      const empty = pool.unsafe(";");
      empty.options.onexecute = (connection) => {
        held = new HeldConnection(connection, empty.handler);
      };
      await empty.catch((error) => {
        if (held === undefined || endsConnection(error)) throw error;
      });
    }
    // After a change of the schema, the client repeats an earlier prepared query behind the empty statement. Until
    // that is answered too, `send` would pass the BEGIN to the pool.
    await Promise.race([held.#idle.promise, held.closed]);
    return held;
  }

  private constructor(connection: Connection, toPool: (query: Query) => void) {
    this.#connection = connection;
    this.#toPool = toPool;
    this.closed.catch(() => {});
    // The empty statement is answered outside a transaction, and the connection must stay here then.
    const keep = (): void => {
      connection.reserved = this.#sendWaiting;
      this.#idle.resolve();
    };
    connection.reserved = Object.assign(keep, { release: true });
    connection.onclose = (error) => {
      this.#lostBy = error;
      this.#closed.reject(error);
      this.#sendWaiting();
    };
  }

  /** Rejects when the connection is lost. */
  get closed(): Promise<never> {
    return this.#closed.promise;
  }

  /** Sends a query as soon as the pipeline has room. */
  send(query: Query): void {
    if (query.cancelled) return;
    if (this.#lostBy !== undefined) return query.reject(this.#lostBy);
    // After a COMMIT of the user's own, the connection may belong to another transaction.
    if (this.#connection.reserved !== this.#sendWaiting) return this.#toPool(query);
    if (this.#isFull) this.#waiting.push(query);
    else this.#isFull = !this.#connection.execute(query);
  }

  readonly #sendWaiting = (): void => {
    this.#isFull = false;
    while (!this.#isFull && this.#waiting.length > 0) this.send(this.#waiting.shift()!);
  };
}
