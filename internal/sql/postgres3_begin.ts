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
 * Returns true for a version 3 client whose `begin` has the `onexecute` hook that this file relies
 * on. A wrapped `begin` must not be bypassed, because it may set a tenant's role or schema.
 */
export function hasUnsafeBegin(client: object): boolean {
  const { begin, unsafe } = Object(client);
  if (!isPostgres3(client) || !String(begin).includes("onexecute")) return false;
  const query = unsafe.call(client, ";");
  if (typeof query.handler === "function") return true;
  // `unsafe` is wrapped and has already sent the query to the pool. It would do the same with the
  // transaction's queries.
  Promise.resolve(query).catch(() => {});
  return false;
}

/** Runs `work` in a transaction. Rejects immediately if the connection is lost. */
export async function beginOnHeld(client: object, work: Work): Promise<void> {
  const connection = await HeldConnection.from(client as Pool);
  await Promise.race([new Transaction(client as Pool, connection).run(work), connection.closed]);
}

class Transaction {
  readonly #pool: Pool;
  readonly #connection: HeldConnection;
  #savepointCount = 0;
  #commitSql = "commit";

  constructor(pool: Pool, connection: HeldConnection) {
    this.#pool = pool;
    this.#connection = connection;
  }

  async run(work: Work): Promise<void> {
    await this.#runBlock("begin", "rollback", work);
    await this.#sendControlStatement(this.#commitSql);
  }

  /**
   * Runs `work` in a transaction or a savepoint. As in the client's `begin`, a failed statement
   * rolls it back even if `work` caught the error.
   */
  async #runBlock(startSql: string, rollbackSql: string, work: Work): Promise<unknown> {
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
      throw codeOf(error) === IN_FAILED_TRANSACTION ? firstFailure ?? error : error;
    }
  }

  /** Implements `tx.savepoint`, which takes `(work)`, `(name, work)` or a tagged template. */
  #savepoint(...args: unknown[]): Promise<unknown> {
    const isTemplate = Array.isArray(args[0]);
    const work = isTemplate ? (tx: Pool) => tx(...args) : args.at(-1) as Work;
    const label = typeof args[0] === "string" ? `_${args[0].replaceAll('"', '""')}` : "";
    const name = `"s${this.#savepointCount++}${label}"`;
    return this.#runBlock(`savepoint ${name}`, `rollback to ${name}`, work);
  }

  #sendControlStatement(sql: string): Query {
    return redirect(this.#pool.unsafe(sql), (query) => this.#connection.send(query));
  }

  /** Builds the `tx` object that the work receives. All of its queries go through `send`. */
  #createTx(send: (query: Query) => void): object {
    const pool = this.#pool;
    const { types, typed, notify, array, json } = Object(pool);
    return Object.assign((...args: unknown[]) => redirect(pool(...args), send), {
      types,
      typed,
      notify,
      array,
      json,
      unsafe: (...args: unknown[]) => redirect(pool.unsafe(...args), send),
      file: (...args: unknown[]) =>
        redirect(pool.file(...args), (query) =>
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

/** Makes a lazy query use `send` instead of the pool. Helpers such as identifiers pass through. */
function redirect<Value>(value: Value, send: (query: Query) => void): Value {
  const query = value as Partial<Query>;
  // Copy the old handler's properties, because the query reads the `debug` option from there.
  if (query.handler !== undefined) query.handler = Object.assign(send, query.handler);
  return value;
}

async function loadSqlFile(query: Query, path: unknown): Promise<void> {
  const fs = Object(globalThis).process.getBuiltinModule("node:fs/promises");
  query.strings = [await fs.readFile(path, "utf8")];
}
