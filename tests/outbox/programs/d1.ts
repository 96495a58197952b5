/**
 * A module worker for `workerd test`: an outbox over workerd's own client of D1. The client's requests come back to
 * this worker, which runs them in the SQLite of a Durable Object.
 *
 * @module
 */

import { sqliteStore } from "../../../outbox/mod.ts";
import { checkBatches, type Commit } from "../batch_scenario.ts";

interface D1 {
  prepare(sql: string): { bind(...values: unknown[]): unknown };
  batch(statements: unknown[]): Promise<unknown>;
}

interface Bindings {
  readonly DB: D1 & { withSession(): D1 };
  readonly SERVER: { getByName(name: string): Server };
}

interface Storage {
  readonly sql: {
    exec(
      sql: string,
      ...values: unknown[]
    ): { columnNames: string[]; raw(): Iterable<unknown[]>; one(): unknown };
  };
  transactionSync<T>(work: () => T): T;
}

/** Runs the statements of each request as one transaction. */
export class Server {
  readonly #storage: Storage;

  constructor(state: { storage: Storage }) {
    this.#storage = state.storage;
  }

  async fetch(request: Request): Promise<Response> {
    const body = await request.json();
    const batch = Array.isArray(body) ? body : [body];
    try {
      return Response.json(
        this.#storage.transactionSync(() => batch.map(({ sql, params }) => this.#run(sql, params))),
      );
    } catch (error) {
      return Response.json({ success: false, error: String(error) });
    }
  }

  #run(sql: string, values: unknown[] = []): unknown {
    const cursor = this.#storage.sql.exec(sql, ...values);
    const results = { columns: cursor.columnNames, rows: Array.from(cursor.raw()) };
    const meta = this.#storage.sql.exec("SELECT changes() AS changes").one();
    return { success: true, results, meta };
  }
}

export default {
  fetch(request: Request, { SERVER }: Bindings): Promise<Response> {
    return SERVER.getByName("shop").fetch(request);
  },
  async test(_controller: unknown, { DB }: Bindings): Promise<void> {
    for (const [table, db] of Object.entries({ binding: DB, session: DB.withSession() })) {
      const commit: Commit = (batch) =>
        db.batch(batch.map(({ sql, params }) => db.prepare(sql).bind(...params)));
      await checkBatches(db, sqliteStore(db, { table }), commit);
    }
  },
};
