/**
 * Gives TypeORM, Knex and Sequelize one interface for `programs/orms.ts`. A _recipe_ is the file
 * in `examples/orms/` that adapts an ORM's transaction to a `SqlRunner`.
 *
 * TypeORM 1, Knex 3 and Sequelize 6 are tested on PostgreSQL and MySQL. TypeORM and Knex are also
 * tested on `better-sqlite3`.
 *
 * @module
 */

import type { SqlDialect, SqlRunner } from "@bq/core/sql";

/** An ORM that is connected to a database. */
export interface Orm {
  /** Runs `work` in a transaction. `bare` has unwrapped ORM objects that a user might pass. */
  transaction(work: (tx: SqlRunner, bare: object) => Promise<void>): Promise<void>;
  /** Applies the recipe to something that is not a transaction. */
  outside(): SqlRunner;
  /** Runs `work` in a SQLite transaction that has taken the write lock as the manual advises. */
  locking(table: string, work: () => Promise<string>): Promise<string>;
  close(): Promise<void>;
}

type Recipes = Readonly<Record<string, (...args: unknown[]) => SqlRunner>>;
type Open = (dialect: SqlDialect, url: string, recipes: Recipes) => Promise<Orm>;

/** The function that connects each ORM, by package name. */
export const ORMS: Readonly<Record<string, Open>> = {
  async typeorm(dialect, url, { typeormRunner }) {
    const { DataSource } = await import("typeorm");
    const source = await new DataSource(
      dialect === "sqlite" ? { type: "better-sqlite3", database: url } : { type: dialect, url },
    ).initialize();
    return {
      transaction: (work) =>
        source.transaction((manager) =>
          work(typeormRunner!(manager, dialect), {
            manager,
            runner: manager.queryRunner,
            source,
            sourceManager: source.manager,
          })
        ),
      outside: () => typeormRunner!(source.manager, dialect),
      locking: (table, work) =>
        source.transaction((manager) => manager.query(`DELETE FROM ${table} WHERE 0`).then(work)),
      close: () => source.destroy(),
    };
  },

  async knex(dialect, url, { knexRunner }) {
    const { default: open } = await import("knex");
    const knex = open(
      dialect === "sqlite"
        ? { client: "better-sqlite3", connection: { filename: url }, useNullAsDefault: true }
        : { client: dialect === "mysql" ? "mysql2" : "pg", connection: url },
    );
    return {
      transaction: (work) =>
        knex.transaction((trx) => work(knexRunner!(trx, dialect), { trx, knex })),
      outside: () => knexRunner!(knex, dialect),
      locking: (table, work) =>
        knex.transaction((trx) => trx.raw(`DELETE FROM ${table} WHERE 0`).then(work)),
      close: () => knex.destroy(),
    };
  },

  async sequelize(dialect, url, { sequelizeRunner }) {
    const { Sequelize, Transaction } = await import("sequelize");
    const sequelize = dialect === "sqlite"
      ? new Sequelize({ dialect, storage: url, logging: false })
      : new Sequelize(url, { logging: false });
    return {
      transaction: (work) =>
        sequelize.transaction((transaction) =>
          work(sequelizeRunner!(sequelize, transaction, dialect), { transaction, sequelize })
        ),
      outside: () => sequelizeRunner!(sequelize, undefined, dialect),
      locking: (_, work) => sequelize.transaction({ type: Transaction.TYPES.IMMEDIATE }, work),
      close: () => sequelize.close(),
    };
  },
};
