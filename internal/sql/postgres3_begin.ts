/**
 * `begin` of `postgres` 3, on a connection that has left the pool first. The transaction has the same members.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import { IN_FAILED_TRANSACTION } from "./conflicts.ts";
import { HeldConnection, type Pool, type Query } from "./postgres3_connection.ts";
import { isPostgres3 } from "./postgres_pooler.ts";

type Work = (tx: never) => unknown;

/**
 * True for a client of version 3 whose `begin` has the hook that this file relies on. A wrapper of `begin` must be
 * called, because it may set a tenant's role or schema.
 */
export function hasUnsafeBegin(client: object): boolean {
  const { begin, unsafe } = Object(client);
  if (!isPostgres3(client) || !String(begin).includes("onexecute")) return false;
  const query = unsafe.call(client, ";");
  if (typeof query.handler === "function") return true;
  // A wrapper of `unsafe` has sent the query, and would send those of the transaction to the pool too.
  Promise.resolve(query).catch(() => {});
  return false;
}

/** Runs work in a transaction. It rejects at once when the connection is lost. */
export async function beginOnHeld(client: object, work: Work): Promise<void> {
  const connection = await HeldConnection.from(client as Pool);
  await Promise.race([new Transaction(client as Pool, connection).run(work), connection.closed]);
}

class Transaction {
  readonly #pool: Pool;
  readonly #connection: HeldConnection;
  #savepoints = 0;
  #end = "commit";

  constructor(pool: Pool, connection: HeldConnection) {
    this.#pool = pool;
    this.#connection = connection;
  }

  async run(work: Work): Promise<void> {
    await this.#scope("begin", "rollback", work);
    await this.#control(this.#end);
  }

  /** As in the client, a failed statement fails its scope even if the work has caught the error. */
  async #scope(start: string, undo: string, work: Work): Promise<unknown> {
    let failure: unknown;
    const tx = this.#clientOf((query) => {
      query.catch((error) => failure ??= error);
      this.#connection.send(query);
    });
    await this.#control(start);
    try {
      const result = await work(tx as never);
      if (failure !== undefined) throw failure;
      return result;
    } catch (error) {
      await this.#control(undo);
      throw codeOf(error) === IN_FAILED_TRANSACTION ? failure ?? error : error;
    }
  }

  #savepoint(...args: unknown[]): Promise<unknown> {
    const isTemplate = Array.isArray(args[0]);
    const work = isTemplate ? (tx: Pool) => tx(...args) : args.at(-1) as Work;
    const label = typeof args[0] === "string" ? `_${args[0].replaceAll('"', '""')}` : "";
    const name = `"s${this.#savepoints++}${label}"`;
    return this.#scope(`savepoint ${name}`, `rollback to ${name}`, work);
  }

  #control(sql: string): Query {
    return sentBy(this.#pool.unsafe(sql), (query) => this.#connection.send(query));
  }

  #clientOf(send: (query: Query) => void): object {
    const pool = this.#pool;
    const { types, typed, notify, array, json } = Object(pool);
    return Object.assign((...args: unknown[]) => sentBy(pool(...args), send), {
      types,
      typed,
      notify,
      array,
      json,
      unsafe: (...args: unknown[]) => sentBy(pool.unsafe(...args), send),
      file: (...args: unknown[]) =>
        sentBy(pool.file(...args), (query) =>
          void readInto(query, args[0]).then(
            () => send(query),
            (error) => query.reject(error),
          )),
      savepoint: (...args: unknown[]) => this.#savepoint(...args),
      prepare: (name: string): void => {
        this.#end = `prepare transaction '${name.replaceAll("'", "''")}'`;
      },
    });
  }
}

/** Leads a query away from the pool. Identifiers and other helpers stay as they are. */
function sentBy<Made>(made: Made, send: (query: Query) => void): Made {
  const query = made as Partial<Query>;
  // The query reads the option `debug` from its handler.
  if (query.handler !== undefined) query.handler = Object.assign(send, query.handler);
  return made;
}

async function readInto(query: Query, path: unknown): Promise<void> {
  const files = Object(globalThis).process.getBuiltinModule("node:fs/promises");
  query.strings = [await files.readFile(path, "utf8")];
}
