/**
 * A Cloudflare Worker for `batch_clients_test.ts`. On each POST, it runs the outbox's batch
 * scenario on workerd's real D1 client: once on the binding, and once on a session.
 *
 * @module
 */

import { sqliteStore } from "../../../outbox/mod.ts";
import { checkBatches, type Commit } from "../batch_scenario.ts";

export { d1, Server } from "./d1_server.ts";

interface D1 {
  prepare(sql: string): { bind(...values: unknown[]): unknown };
  batch(statements: unknown[]): Promise<unknown>;
}

interface Bindings {
  readonly DB: D1 & { withSession(): D1 };
}

export default {
  async fetch(request: Request, { DB }: Bindings): Promise<Response> {
    if (request.method !== "POST") return new Response();
    for (const [table, db] of Object.entries({ binding: DB, session: DB.withSession() })) {
      const commit: Commit = (batch) =>
        db.batch(batch.map(({ sql, params }) => db.prepare(sql).bind(...params)));
      await checkBatches(db, sqliteStore(db, { table }), commit);
    }
    return new Response("checked");
  },
};
