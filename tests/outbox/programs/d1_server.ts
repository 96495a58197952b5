/**
 * A stand-in for the D1 service, so that tests can use workerd's real D1 client. It runs the
 * client's statements in a Durable Object's SQLite database.
 *
 * @module
 */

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

/** The entry point that the client calls. */
export const d1 = {
  fetch(request: Request, env: { SERVER: { getByName(name: string): Server } }): Promise<Response> {
    return env.SERVER.getByName("shop").fetch(request);
  },
};
