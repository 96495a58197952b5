/**
 * Opens Drizzle and Kysely on a test's database client, and wraps them in the runners from
 * `internal/sql/query_builders.ts`.
 *
 * @module
 */

import { sql as drizzleSql } from "drizzle-orm";
import { drizzle as drizzleForMysql } from "drizzle-orm/mysql2";
import { drizzle as drizzleForPg } from "drizzle-orm/node-postgres";
import { drizzle as drizzleForPostgres } from "drizzle-orm/postgres-js";
import { Kysely, MysqlDialect, PostgresDialect, sql as kyselySql } from "kysely";
import { drizzleRunner, kyselyRunner, type SqlRunner } from "../../../internal/sql/mod.ts";

/** Only Bun can load this module. */
const BUN_DRIZZLE_MODULE: string = "drizzle-orm/bun-sql";

/** A query builder, with one runner outside transactions and another for each transaction. */
export interface QueryBuilder {
  readonly runner: SqlRunner;
  transaction(work: (tx: SqlRunner) => Promise<unknown>): Promise<unknown>;
}

/** Yields Drizzle for `postgres` and `Bun.sql`, and Drizzle and Kysely for `pg` and `mysql2`. */
export async function* queryBuilders(name: string, client: unknown): AsyncGenerator<QueryBuilder> {
  const dialect = name === "mysql2" ? "mysql" : "postgres";
  const open = {
    postgres: drizzleForPostgres,
    "Bun.sql": name === "Bun.sql" && (await import(BUN_DRIZZLE_MODULE)).drizzle,
    pg: drizzleForPg,
    mysql2: drizzleForMysql,
  }[name] as typeof drizzleForPostgres;
  const drizzle = open({ client: client as never });
  yield {
    runner: drizzleRunner(drizzle, drizzleSql, dialect),
    transaction: (work) =>
      drizzle.transaction((tx) => work(drizzleRunner(tx, drizzleSql, dialect))),
  };
  if (name === "postgres" || name === "Bun.sql") return;
  const kysely = new Kysely({
    dialect: dialect === "mysql"
      ? new MysqlDialect({ pool: (client as { pool: never }).pool })
      : new PostgresDialect({ pool: client as never }),
  });
  yield {
    runner: kyselyRunner(kysely, kyselySql, dialect),
    transaction: (work) =>
      kysely.transaction().execute((tx) => work(kyselyRunner(tx, kyselySql, dialect))),
  };
}
