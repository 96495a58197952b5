/**
 * Adapts the query builders Kysely and Drizzle to `SqlRunner`, so that stores can write in their
 * transactions. The types are structural, so neither package is a dependency.
 *
 * @module
 */

import { rethrowWithoutUrl } from "../util/sql_errors.ts";
import {
  refuseClient,
  runnerOn,
  type SqlDialect,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";
import { mysqlRows } from "./mysql.ts";
import { splitAtPlaceholders } from "./placeholders.ts";
import { guardPgPool } from "./postgres.ts";

/** A query builder's `sql` template tag. */
export type SqlTag<Query> = (parts: TemplateStringsArray, ...values: SqlValue[]) => Query;

/**
 * Creates a runner from a Kysely database or transaction.
 *
 * @param db Pass a transaction to commit the store's writes together with your own.
 * @param sql The `sql` tag exported by `kysely`.
 * @param dialect The database's SQL dialect; `postgres` by default.
 * @returns A runner that sends its statements through `db`.
 *
 * @example Write to the outbox
 * ```ts ignore
 * import { kyselyRunner } from "@bq/core/sql";
 * import { type Kysely, sql } from "kysely";
 *
 * declare const db: Kysely<unknown>;
 * await db.transaction().execute((trx) => outbox.publish(kyselyRunner(trx, sql), OrderCreated, order));
 * ```
 */
export function kyselyRunner<Database>(
  db: Database,
  sql: SqlTag<{
    execute(
      db: NoInfer<Database>,
    ): Promise<{ rows: unknown[]; numAffectedRows?: bigint | undefined }>;
  }>,
  dialect: SqlDialect = "postgres",
): SqlRunner {
  return runnerOn(db, {
    dialect,
    query: async (text, values) =>
      (await hidingUrl(buildQuery(sql, text, values).execute(db))).rows as SqlRow[],
    execute: async (text, values) =>
      Number((await hidingUrl(buildQuery(sql, text, values).execute(db))).numAffectedRows ?? 0),
  });
}

/**
 * Creates a runner from a Drizzle database or transaction, over `postgres`, `pg` or `mysql2`.
 *
 * @param db Pass a transaction to commit the store's writes together with your own.
 * @param sql The `sql` tag exported by `drizzle-orm`.
 * @param dialect The database's SQL dialect; `postgres` by default.
 * @returns A runner that sends its statements through `db`.
 * @throws {BabelQueueError} `invalid_option` for a database without `execute`.
 *
 * @example Write to the outbox
 * ```ts ignore
 * import { drizzleRunner } from "@bq/core/sql";
 * import { sql } from "drizzle-orm";
 * import { drizzle } from "drizzle-orm/postgres-js";
 *
 * const db = drizzle("postgres://app@db/shop");
 * await db.transaction((tx) => outbox.publish(drizzleRunner(tx, sql), OrderCreated, order));
 * ```
 */
export function drizzleRunner<Query>(
  db: { execute(query: NoInfer<Query>): PromiseLike<unknown> },
  sql: SqlTag<Query>,
  dialect: "postgres" | "mysql" = "postgres",
): SqlRunner {
  if (typeof db?.execute !== "function") {
    refuseClient(
      "Drizzle database for PostgreSQL or MySQL",
      "for SQLite, pass the database's '$client' to the store",
    );
  }
  guardPgPool(Object(db).$client);
  return runnerOn(Object(db).$client, {
    dialect,
    query: async (text, values) => {
      const result = await hidingUrl(db.execute(buildQuery(sql, text, values)));
      if (dialect === "mysql") return mysqlRows(result as [unknown, unknown]);
      return (result as DriverResult).rows ?? Array.from(result as DriverResult);
    },
    execute: async (text, values) => {
      const result = await hidingUrl(db.execute(buildQuery(sql, text, values)));
      const counts = (dialect === "mysql" ? (result as unknown[])[0] : result) as DriverResult;
      return counts.rowCount ?? counts.count ?? counts.affectedRows ?? 0;
    },
  });
}

/**
 * A driver's result, which Drizzle passes through unchanged. `pg` has `rows` and `rowCount`,
 * `postgres` returns an array with `count`, and `mysql2` has `affectedRows`.
 */
interface DriverResult extends ArrayLike<SqlRow> {
  readonly rows?: readonly SqlRow[];
  readonly rowCount?: number | null;
  readonly count?: number | null;
  readonly affectedRows?: number;
}

/** Calls the `sql` tag as if `text` were a template literal with a value at each `?`. */
function buildQuery<Query>(
  sql: SqlTag<Query>,
  text: string,
  values: readonly SqlValue[] = [],
): Query {
  const parts = splitAtPlaceholders(text);
  return sql(Object.assign([...parts], { raw: parts }), ...values);
}

/** Awaits a query. A builder passes on the errors of its `pg` pool, which may quote the URL. */
function hidingUrl<Result>(query: PromiseLike<Result>): Promise<Result> {
  return Promise.resolve(query).catch(rethrowWithoutUrl);
}
