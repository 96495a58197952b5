/**
 * Sets up tests of `SqlOutboxStore`. Each test gets its own outbox table on the given database
 * client, and an in-memory broker.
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

/** The function that creates an outbox store, for each SQL dialect. */
export const STORE_FACTORIES: Record<SqlDialect, typeof postgresStore> = {
  postgres: postgresStore,
  mysql: mysqlStore,
  sqlite: sqliteStore,
};

/** What a test receives. The store's table exists, and is empty. */
interface Fixture {
  readonly db: SqlExecutor;
  /** The database client that `db` wraps. */
  readonly client: unknown;
  readonly store: SqlOutboxStore;
  readonly bq: BabelQueue;
  readonly outbox: Outbox;
  readonly events: BabelQueueEvent[];
  /** Creates another store, which uses the same table unless `options` names a different one. */
  createStore(options?: SqlOutboxOptions): SqlOutboxStore;
}

/** Returns a function that registers a test with the title "outbox over CLIENT BEHAVIOUR". */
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
      const createStore = (overrides: SqlOutboxOptions = {}): SqlOutboxStore =>
        STORE_FACTORIES[db.dialect](client, { table, ...options, ...overrides });
      const store = createStore();
      const events: BabelQueueEvent[] = [];
      const bq = new BabelQueue(memory(), {
        queue: "orders",
        onEvent: (event) => events.push(event),
      });
      try {
        await store.migrate();
        await body({ db, client, store, bq, outbox: new Outbox(bq, store), events, createStore });
        await db.execute(`DROP TABLE ${table}`);
      } finally {
        await bq.close();
        await close();
      }
    }, { ignore });
}
