/**
 * Tracks whether a transaction is still open, in the same way for every database client. Each
 * executor creates one scope per transaction, and one per read that can be aborted.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError, messageOf } from "../../core/thrown.ts";
import { rollBackQuietly, type SqlRunner, type SqlTransaction } from "./executor.ts";

/** The methods that run SQL, on `pg`, `mysql2` and SQLite connections and on SQLite statements. */
const STATEMENT_METHODS: ReadonlySet<unknown> = new Set(
  ["query", "execute", "exec", "prepare", "run", "all", "get", "iterate", "values"],
);

/**
 * Rejects statements once their transaction has ended. Such a statement would otherwise be
 * autocommitted, or become part of the next transaction on the connection.
 *
 * The scope ends when the _work_ (the transaction's callback) settles, the signal aborts, the
 * connection is lost, or the database rolls back on its own. The first cause is kept, and the scope
 * never reopens.
 */
export class TransactionScope {
  readonly #signal: AbortSignal | undefined;
  readonly #wasRolledBack: ((error: unknown) => boolean) | undefined;
  readonly #pendingStatements: Set<Promise<unknown>> = new Set();
  /** `undefined` while open, `true` if the work has settled, or the error that ended the scope. */
  #endReason: Error | true | undefined;
  #isConnectionLost = false;

  /** @param wasRolledBack Given a statement's error, tests whether the database has rolled back. */
  constructor(signal: AbortSignal | undefined, wasRolledBack?: (error: unknown) => boolean) {
    this.#signal = signal;
    this.#wasRolledBack = wasRolledBack;
  }

  get lost(): boolean {
    return this.#isConnectionLost;
  }

  /** True if the signal has aborted during a statement, which may never be answered. */
  get hasAbandonedStatement(): boolean {
    return this.#signal?.aborted === true && this.#pendingStatements.size > 0;
  }

  /** The error to reject a new statement with, or `undefined` while the transaction is open. */
  get endedError(): Error | undefined {
    if (this.#endReason !== true) return this.#endReason;
    return new BabelQueueError("closed", "Cannot run a statement: its transaction has ended");
  }

  markConnectionLost(cause: unknown): void {
    this.#isConnectionLost = true;
    this.#endReason ??= new ConnectionError(
      `Cannot continue a transaction: its connection was lost: ${messageOf(cause)}`,
      { cause },
    );
  }

  throwIfEnded(): void {
    if (this.#endReason !== undefined) throw this.endedError;
  }

  /**
   * Runs the transaction's work, then ends the scope. Resolves only if the transaction may be
   * committed. If the signal aborts, it rejects immediately, without waiting for the work.
   */
  async run<T, Client>(
    runner: SqlRunner,
    client: Client,
    work: (tx: SqlTransaction<Client>) => Promise<T>,
  ): Promise<T> {
    const signal = this.#signal;
    const aborted = Promise.withResolvers<never>();
    const onAbort = (): void => {
      this.#endReason ??= asError(signal?.reason);
      aborted.reject(signal?.reason);
    };
    const isConnectionLost = (): boolean => this.#isConnectionLost;
    const tx: SqlTransaction<Client> = {
      dialect: runner.dialect,
      query: async (sql, values) => await this.#runStatement(() => runner.query(sql, values)),
      execute: async (sql, values) => await this.#runStatement(() => runner.execute(sql, values)),
      client,
      get lost(): boolean {
        return isConnectionLost();
      },
    };
    const runWorkAndDrain = async (): Promise<T> => {
      const result = await work(tx);
      // A statement that the work did not await still belongs to the transaction.
      await Promise.allSettled(this.#pendingStatements);
      return result;
    };
    signal?.addEventListener("abort", onAbort, { once: true });
    try {
      signal?.throwIfAborted();
      const result = await Promise.race([aborted.promise, runWorkAndDrain()]);
      this.throwIfEnded();
      return result;
    } finally {
      this.#endReason ??= true;
      signal?.removeEventListener("abort", onAbort);
    }
  }

  /**
   * Rolls back on a pooled connection, after the transaction failed with `cause`.
   *
   * @returns False if the caller must close the connection instead: either the connection is lost,
   *   or the signal aborted during a statement, which a ROLLBACK would have to wait for.
   */
  async rollBack(cause: unknown, rollback: () => unknown): Promise<boolean> {
    if (this.hasAbandonedStatement) return false;
    if (await rollBackQuietly(rollback)) return true;
    this.markConnectionLost(cause);
    return false;
  }

  /**
   * Returns a proxy of `client` that rejects statements once the scope has ended, because work may
   * keep running after the signal aborts. Without a signal, it returns the client itself.
   */
  guardClient<Client extends object>(client: Client): Client {
    if (this.#signal === undefined) return client;
    return new Proxy(client, {
      get: (target, name) => {
        const member: unknown = Reflect.get(target, name);
        if (typeof member !== "function" || name === "constructor") return member;
        // SQLite's methods are native, and throw if `this` is a proxy.
        if (!STATEMENT_METHODS.has(name)) return member.bind(target);
        return (...args: unknown[]): unknown => {
          const result = this.#runStatement(() => member.apply(target, args));
          // SQLite's `prepare` returns a statement that can run later, so guard that too.
          return typeof result?.run === "function" ? this.guardClient(result) : result;
        };
      },
      set: (target, name, value) => Reflect.set(target, name, value),
    });
  }

  /** Runs a statement if the scope is open, tracks it until it settles, and inspects its error. */
  #runStatement<T>(run: () => T): T {
    this.throwIfEnded();
    try {
      const result = run();
      if (result instanceof Promise) {
        this.#pendingStatements.add(result);
        result.catch((error) => this.#endIfRolledBack(error)).finally(() =>
          this.#pendingStatements.delete(result)
        );
      }
      return result;
    } catch (error) {
      this.#endIfRolledBack(error);
      throw error;
    }
  }

  #endIfRolledBack(error: unknown): void {
    if (this.#endReason === undefined && this.#wasRolledBack?.(error)) {
      this.#endReason = asError(error);
    }
  }
}
