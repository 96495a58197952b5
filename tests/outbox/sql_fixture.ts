/**
 * An outbox in a table of its own, over one database client.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, memory } from "../../mod.ts";
import {
  mysqlStore,
  Outbox,
  postgresStore,
  type SqlDialect,
  type SqlExecutor,
  sqliteStore,
  type SqlOutboxOptions,
  type SqlOutboxStore,
} from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";
import { type Client, tableName } from "../fixtures/databases.ts";

/** The stores by dialect. */
export const STORE_FACTORIES: Record<SqlDialect, typeof postgresStore> = {
  postgres: postgresStore,
  mysql: mysqlStore,
  sqlite: sqliteStore,
};

/** The fixture of one database client. */
interface Fixture {
  readonly db: SqlExecutor;
  /** The client itself. */
  readonly client: unknown;
  readonly store: SqlOutboxStore;
  readonly bq: BabelQueue;
  readonly outbox: Outbox;
  readonly events: BabelQueueEvent[];
  /** Another store on the same table. */
  another(options?: SqlOutboxOptions): SqlOutboxStore;
}

/** Returns a function that registers a test over the client. */
export function testsOver(
  { name, ignore, open }: Client,
): (
  behaviour: string,
  body: (fixture: Fixture) => Promise<void>,
  options?: SqlOutboxOptions,
) => void {
  return (behaviour, body, options = {}) =>
    test(`outbox over ${name} ${behaviour}`, async () => {
      const { executor: db, client, close } = await open();
      const table = tableName();
      const another = (more: SqlOutboxOptions = {}): SqlOutboxStore =>
        STORE_FACTORIES[db.dialect](client, { table, ...options, ...more });
      const store = another();
      const events: BabelQueueEvent[] = [];
      const bq = new BabelQueue(memory(), {
        queue: "orders",
        onEvent: (event) => events.push(event),
      });
      try {
        await store.migrate();
        await body({ db, client, store, bq, outbox: new Outbox(bq, store), events, another });
        await db.execute(`DROP TABLE ${table}`);
      } finally {
        await bq.close();
        await close();
      }
    }, { ignore });
}
