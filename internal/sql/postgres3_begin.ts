/**
 * Replaces `begin` for `postgres` 3, whose own version can leave a transaction open on a connection
 * that is still in the pool (see `postgres3_connection.ts`). This version takes the connection out
 * of the pool first. Its transaction object has the same members as the client's.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import { IN_FAILED_TRANSACTION } from "./conflicts.ts";
import { HeldConnection, type Pool, type Query } from "./postgres3_connection.ts";
import { isPostgres3 } from "./postgres_pooler.ts";

type Work = (tx: never) => unknown;

/**
 * Returns true if the client's `begin` should be replaced: the client is version 3, and the source
 * of its `begin` has the `onexecute` hook that this file relies on. A `begin` that the user has
 * wrapped must not be bypassed, because it may set a tenant's role or schema.
 */
export function hasUnsafeBegin(client: object): boolean {
  const { begin, unsafe } = Object(client);
  if (!isPostgres3(client) || !String(begin).includes("onexecute")) return false;
  const probeQuery = unsafe.call(client, ";");
  if (typeof probeQuery.handler === "function") return true;
  // A query without a `handler` is not lazy: a wrapper around `unsafe` has already sent it to the
  // pool. The wrapper would do the same with the transaction's queries.
  Promise.resolve(probeQuery).catch(() => {});
  return false;
}

/** Runs `work` in a transaction. Rejects immediately if the connection is lost. */
export async function beginOnHeldConnection(client: object, work: Work): Promise<void> {
  const connection = await HeldConnection.from(client as Pool);
  await Promise.race([new Transaction(client as Pool, connection).run(work), connection.closed]);
}

class Transaction {
  readonly #pool: Pool;
  readonly #connection: HeldConnection;
  #savepointCount = 0;
  /** The final statement. `tx.prepare` replaces it, for a two-phase commit. */
  #commitSql = "commit";

  constructor(pool: Pool, connection: HeldConnection) {
    this.#pool = pool;
    this.#connection = connection;
  }

  async run(work: Work): Promise<void> {
    await this.#runAtomically("begin", "rollback", work);
    await this.#sendControlStatement(this.#commitSql);
  }

  /**
   * Runs `work` in a transaction or a savepoint. As in the client's `begin`, a failed statement
   * rolls it back even if `work` caught the error.
   */
  async #runAtomically(startSql: string, rollbackSql: string, work: Work): Promise<unknown> {
    let firstFailure: unknown;
    const tx = this.#createTx((query) => {
      query.catch((error) => firstFailure ??= error);
      this.#connection.send(query);
    });
    await this.#sendControlStatement(startSql);
    try {
      const result = await work(tx as never);
      if (firstFailure !== undefined) throw firstFailure;
      return result;
    } catch (error) {
      await this.#sendControlStatement(rollbackSql);
      // After a failure, later statements only report an aborted transaction. Throw the cause.
      throw codeOf(error) === IN_FAILED_TRANSACTION ? firstFailure ?? error : error;
    }
  }

  /** Implements `tx.savepoint`, which takes `(work)`, `(name, work)` or a tagged template. */
  #savepoint(...args: unknown[]): Promise<unknown> {
    const isTemplate = Array.isArray(args[0]);
    const work = isTemplate ? (tx: Pool) => tx(...args) : args.at(-1) as Work;
    const nameSuffix = typeof args[0] === "string" ? `_${args[0].replaceAll('"', '""')}` : "";
    const name = `"s${this.#savepointCount}${nameSuffix}"`;
    this.#savepointCount++;
    return this.#runAtomically(`savepoint ${name}`, `rollback to ${name}`, work);
  }

  #sendControlStatement(sql: string): Query {
    return redirectQuery(this.#pool.unsafe(sql), (query) => this.#connection.send(query));
  }

  /** Builds the `tx` object that the work receives. All of its queries go through `send`. */
  #createTx(send: (query: Query) => void): object {
    const pool = this.#pool;
    const { types, typed, notify, array, json } = Object(pool);
    return Object.assign((...args: unknown[]) => redirectQuery(pool(...args), send), {
      types,
      typed,
      notify,
      array,
      json,
      unsafe: (...args: unknown[]) => redirectQuery(pool.unsafe(...args), send),
      file: (...args: unknown[]) =>
        redirectQuery(pool.file(...args), (query) =>
          void loadSqlFile(query, args[0]).then(
            () => send(query),
            (error) => query.reject(error),
          )),
      savepoint: (...args: unknown[]) => this.#savepoint(...args),
      prepare: (name: string): void => {
        this.#commitSql = `prepare transaction '${name.replaceAll("'", "''")}'`;
      },
    });
  }
}

/**
 * Makes a lazy query go to `send` instead of the pool when it is awaited. Other values that the
 * client's tag returns, such as escaped identifiers, are left unchanged.
 */
function redirectQuery<Value>(value: Value, send: (query: Query) => void): Value {
  const query = value as Partial<Query>;
  // Copy the old handler's properties, because the query reads the `debug` option from there.
  if (query.handler !== undefined) query.handler = Object.assign(send, query.handler);
  return value;
}

async function loadSqlFile(query: Query, path: unknown): Promise<void> {
  const fs = Object(globalThis).process.getBuiltinModule("node:fs/promises");
  query.strings = [await fs.readFile(path, "utf8")];
}
