/**
 * The one thing that stores need of a database: three methods, the same over every client.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { withoutSecrets } from "../util/secrets.ts";
import { slipOf, visible } from "../util/typed_text.ts";

/** The SQL that a database speaks. MariaDB counts as `mysql`. */
export type SqlDialect = "postgres" | "mysql" | "sqlite";

/** A parameter of a statement. */
export type SqlValue = string | number | bigint | boolean | null | Uint8Array;

/**
 * One row by column name. Values are the client's own: a `BIGINT` is a string with `postgres` and `pg`
 * and a number with `mysql2`, bytes are a `Uint8Array` everywhere.
 */
export type SqlRow = Readonly<Record<string, unknown>>;

/** Runs statements, inside a transaction or outside of one. */
export interface SqlRunner {
  /** The SQL that the database speaks. */
  readonly dialect: SqlDialect;
  /**
   * Runs a statement that returns rows.
   *
   * @param sql The statement, with `?` for each value; a `?` inside quotes or a comment is not a
   *   placeholder.
   * @param values The values, in order.
   * @returns The rows.
   */
  query(sql: string, values?: readonly SqlValue[]): Promise<readonly SqlRow[]>;
  /**
   * Runs a statement that changes rows.
   *
   * @param sql The statement, with `?` for each value.
   * @param values The values, in order.
   * @returns How many rows it changed. On MySQL an upsert counts in the server's own way.
   */
  execute(sql: string, values?: readonly SqlValue[]): Promise<number>;
}

/** An open transaction. It rejects statements after it has ended. */
export interface SqlTransaction<Client = unknown> extends SqlRunner {
  /** The client's own transaction, for statements of your own and for query builders. */
  readonly client: Client;
  /** True once the executor has noticed that the connection was lost. */
  readonly lost?: boolean;
}

/** Options of {@linkcode SqlExecutor.transaction}. */
export interface SqlTransactionOptions {
  /**
   * Rolls the transaction back without waiting for its work, and rejects with the signal's reason.
   * From then on `client` refuses statements too. A commit that has begun continues.
   *
   * @default {not set}
   */
  readonly signal?: AbortSignal;
  /**
   * Lets the server end the session when no statement has arrived for this many milliseconds, so
   * that a client which has crashed holds no locks. MySQL rounds it up to seconds. SQLite needs
   * none, because its locks end with the process.
   *
   * @default {the server's setting}
   */
  readonly idleTimeoutMs?: number | undefined;
}

/**
 * A database connection for the stores. Create one from your client with
 * {@linkcode postgresExecutor} or a similar function.
 */
export interface SqlExecutor<Client = unknown> extends SqlRunner {
  /**
   * Runs work inside one transaction: it is committed when `work` resolves, and rolled back when it
   * rejects.
   *
   * @param work Runs the statements of the transaction through its argument.
   * @param options A signal that ends it early.
   * @returns The result of `work`, after the commit.
   */
  transaction<T>(
    work: (tx: SqlTransaction<Client>) => Promise<T>,
    options?: SqlTransactionOptions,
  ): Promise<T>;
}

const builtIns: WeakMap<SqlRunner, () => boolean> = new WeakMap();

/**
 * Notes an executor as one of this library, and returns it.
 *
 * @param isPlain Returns true while its client is as the client's library made it.
 * @param executor The executor.
 */
export function builtIn<Client>(
  isPlain: () => boolean,
  executor: SqlExecutor<Client>,
): SqlExecutor<Client> {
  builtIns.set(executor, isPlain);
  return executor;
}

/** Returns false if the user wrote or wrapped an executor or its client: each call may then go to another database. */
export function hasOneDatabase(executor: SqlRunner): boolean {
  return builtIns.get(executor)?.() ?? false;
}

/**
 * Refuses a client that is not of the kind that was meant.
 *
 * @param what What it must be.
 * @param hint What to give instead.
 * @throws {BabelQueueError} `invalid_option`, always.
 */
export function refuseClient(what: string, hint: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot make an executor: the client is not a ${what}; ${hint}`,
  );
}

/**
 * Refuses what was given as a transaction, and lists the runners for ORMs.
 *
 * @param action What cannot be done.
 * @param why The reason.
 * @throws {BabelQueueError} `invalid_option`, always.
 */
export function refuseTransaction(action: string, why: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot ${action}: ${why}; wrap the transaction of an ORM in kyselyRunner or drizzleRunner of ` +
      "'@bq/core/sql', or in the recipe typeormRunner, knexRunner, sequelizeRunner or prismaRunner " +
      "(docs/guides/outbox.md, 'With an ORM')",
  );
}

/**
 * Checks the name of a table, which goes into statements as it is. Contract: C218.
 *
 * @param name The name.
 * @throws {BabelQueueError} `invalid_option` when it has characters beyond `A-Z`, `a-z`, `0-9` and `_`,
 * begins with a digit, or has more than 63 characters.
 */
export function checkTableName(name: unknown): asserts name is string {
  if (typeof name === "string" && /^[A-Za-z_][A-Za-z0-9_]{0,62}$/.test(name)) return;
  const slip = typeof name === "string" ? slipOf(name) : undefined;
  const shown = withoutSecrets(String(name));
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use table ${typeof name === "string" ? `'${visible(shown)}'` : shown}: ` +
      (slip === undefined ? "" : `it ${slip}; `) +
      "the name must be 1 to 63 letters, digits or '_' and not begin with a digit",
  );
}

/**
 * Rolls back after a failure; what the rollback itself throws must not take the failure's place.
 *
 * @param rollback Rolls back.
 * @returns False when it failed: the connection is gone, and with it the transaction.
 */
export async function rollBackQuietly(rollback: () => unknown): Promise<boolean> {
  try {
    await rollback();
    return true;
  } catch {
    return false;
  }
}

/** More than any migration has statements: each try can lose the race for one of them. */
const MAX_MIGRATION_TRIES = 20;

/**
 * Runs a migration, and repeats it when another process created the same table, column or index at the
 * same time. On PostgreSQL, `IF NOT EXISTS` does not prevent that error.
 *
 * @param migrate Creates the parts that are missing.
 */
export async function runMigration(migrate: () => Promise<void>): Promise<void> {
  for (let tries = 1;; tries++) {
    try {
      return await migrate();
    } catch (error) {
      // Drizzle wraps the error of the database.
      const text = messageOf(Object(error).cause ?? error);
      const raced = /already exists|duplicate|concurrently|deadlock/i.test(text);
      if (!raced || tries === MAX_MIGRATION_TRIES) throw error;
    }
  }
}

export { isCopying } from "./postgres_copy.ts";
