/**
 * Defines the _executor_, the interface through which the SQL stores reach a database: `query`,
 * `execute` and `transaction`, the same for every client library. A _runner_ has only the first
 * two. The file also has the checks and helpers that executors and stores share.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { withoutSecrets } from "../util/secrets.ts";
import { sqlCodeOf } from "../util/sql_errors.ts";
import { escapeInvisible, slipOf } from "../util/typed_text.ts";

/** A database's SQL dialect. MariaDB counts as `mysql`. */
export type SqlDialect = "postgres" | "mysql" | "sqlite";

/** A parameter of a statement. */
export type SqlValue = string | number | bigint | boolean | null | Uint8Array;

/**
 * A result row, keyed by column name. Values are as the client returns them: a `BIGINT` is a string
 * with `postgres` and `pg`, and a number with `mysql2`. Binary data is always a `Uint8Array`.
 */
export type SqlRow = Readonly<Record<string, unknown>>;

/** Runs statements, either inside or outside a transaction. */
export interface SqlRunner {
  /** The database's SQL dialect. */
  readonly dialect: SqlDialect;
  /**
   * Runs a statement that returns rows.
   *
   * @param sql The statement, with `?` for each value; a `?` inside quotes or a comment is not a
   *   placeholder.
   * @param values One value per placeholder, in order.
   * @returns The rows, each keyed by column name.
   */
  query(sql: string, values?: readonly SqlValue[]): Promise<readonly SqlRow[]>;
  /**
   * Runs a statement that changes rows.
   *
   * @param sql The statement, with `?` for each value.
   * @param values One value per placeholder, in order.
   * @returns The number of changed rows. For an upsert on MySQL, the server's own counting applies.
   */
  execute(sql: string, values?: readonly SqlValue[]): Promise<number>;
}

/** An open transaction. After a commit or a rollback, it rejects further statements. */
export interface SqlTransaction<Client = unknown> extends SqlRunner {
  /** The client's own transaction object, for your own statements and for query builders. */
  readonly client: Client;
  /** True once the executor has noticed that the connection was lost. */
  readonly lost?: boolean;
}

/** Options of {@linkcode SqlExecutor.transaction}. */
export interface SqlTransactionOptions {
  /**
   * When this signal aborts, the transaction rolls back without waiting for `work`, and rejects
   * with the signal's reason. From then on, the transaction's `client` rejects statements too. A
   * commit that has already begun is not interrupted.
   *
   * @default {not set}
   */
  readonly signal?: AbortSignal;
  /**
   * Makes the server close the session if no statement arrives for this long, so that a crashed
   * client does not keep its locks. MySQL rounds it up to whole seconds. SQLite needs no timeout,
   * because its locks are released when the process exits.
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
   * Runs `work` in a transaction, which commits if `work` resolves and rolls back if it rejects.
   *
   * On MySQL, await each statement before the next, and do not go on after catching a deadlock on
   * `tx.client`. The server has then rolled back, so a later statement would commit on its own.
   * With `idleTimeoutMs`, statements that are already queued are rolled back too.
   *
   * @param work Receives the transaction, and runs its statements on it.
   * @param options An abort signal and an idle timeout.
   * @returns The result of `work`, after the commit.
   */
  transaction<T>(
    work: (tx: SqlTransaction<Client>) => Promise<T>,
    options?: SqlTransactionOptions,
  ): Promise<T>;
}

/** Runs read-only work without a transaction, and frees its connection if `signal` aborts. */
export type AbortableRead = <T>(
  work: (db: SqlRunner) => Promise<T>,
  signal: AbortSignal,
) => Promise<T>;

/** Runs a store's own transaction, and frees its connection if the signal aborts. */
export type AbortableWrite = <T>(
  work: (tx: SqlRunner) => Promise<T>,
  options: { readonly signal: AbortSignal; readonly idleTimeoutMs: number },
) => Promise<T>;

/** What the stores know about an executor that this library created. */
interface BuiltIn {
  readonly isClientUnmodified: () => boolean;
  /** Implements {@linkcode readUntilAborted}, if the client allows that. */
  readonly read?: AbortableRead;
  /** Replaces `transaction` in {@linkcode writeUntilAborted}, if that cannot free a connection. */
  readonly write?: AbortableWrite;
  /** Returns false if `read` and `write` cannot free this client's connections after all. */
  readonly canAbort?: () => boolean;
}

const builtIns: WeakMap<SqlRunner, BuiltIn> = new WeakMap();

/**
 * Registers an executor that this library created, and returns it.
 *
 * @param isClientUnmodified Returns true while the executor's client is not wrapped or modified.
 */
export function registerBuiltIn<Client>(
  isClientUnmodified: () => boolean,
  executor: SqlExecutor<Client>,
  abortableCalls: Omit<BuiltIn, "isClientUnmodified"> = {},
): SqlExecutor<Client> {
  builtIns.set(executor, { isClientUnmodified, ...abortableCalls });
  return executor;
}

/**
 * Returns true if all of an executor's calls are known to reach the same database. If the user
 * wrote or wrapped the executor or its client, each call may be routed to a different database.
 */
export function hasOneDatabase(executor: SqlRunner): boolean {
  return builtIns.get(executor)?.isClientUnmodified() ?? false;
}

/**
 * Runs read-only work. If `signal` aborts during a statement, most built-in executors free that
 * connection. When a database's host disappears, its connections fall silent, and would otherwise
 * fill the pool until the operating system gives up on them. Other executors ignore the signal.
 */
export function readUntilAborted<T>(
  executor: SqlRunner,
  work: (db: SqlRunner) => Promise<T>,
  signal: AbortSignal,
): Promise<T> {
  return builtIns.get(executor)?.read?.(work, signal) ?? work(executor);
}

/** Returns true if an aborted call may keep its connection to a server. */
export function keepsSilentConnections(executor: SqlExecutor): boolean {
  const { read, canAbort } = builtIns.get(executor) ?? {};
  return executor.dialect !== "sqlite" && !(read && (canAbort?.() ?? true));
}

/** Like {@linkcode readUntilAborted}, for a transaction. A COMMIT is never interrupted. */
export function writeUntilAborted<T>(
  executor: SqlExecutor,
  work: (tx: SqlRunner) => Promise<T>,
  options: Parameters<AbortableWrite>[1],
): Promise<T> {
  return builtIns.get(executor)?.write?.(work, options) ?? executor.transaction(work, options);
}

/**
 * Rejects a client of the wrong kind.
 *
 * @param expected The kind of client that is required, such as `'pg' pool`.
 * @param hint What the user should pass instead.
 * @throws {BabelQueueError} `invalid_option`, always.
 */
export function refuseClient(expected: string, hint: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot create an executor: the client is not a ${expected}; ${hint}`,
  );
}

/**
 * Rejects a value that was passed as a transaction, and points the user to the runners for ORMs.
 *
 * @param action Completes the phrase "Cannot …" in the error message.
 * @throws {BabelQueueError} `invalid_option`, always.
 */
export function refuseTransaction(action: string, reason: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot ${action}: ${reason}. If you use an ORM, wrap its transaction in a runner (an ` +
      "adapter for that ORM). '@bq/core/sql' exports kyselyRunner and drizzleRunner, and you can " +
      "copy typeormRunner, knexRunner, sequelizeRunner or prismaRunner from the guide " +
      "(docs/guides/outbox.md, 'With an ORM')",
  );
}

/**
 * Validates a table name, because it is inserted into statements unescaped. Contract: C218.
 *
 * @throws {BabelQueueError} `invalid_option` unless the name has 1 to 63 ASCII letters, digits or
 *   underscores, and does not begin with a digit.
 */
export function checkTableName(name: unknown): asserts name is string {
  if (typeof name === "string" && /^[A-Za-z_][A-Za-z0-9_]{0,62}$/.test(name)) return;
  const strayCharacterHint = typeof name === "string" ? slipOf(name) : undefined;
  const redactedName = withoutSecrets(String(name));
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use table ${
      typeof name === "string" ? `'${escapeInvisible(redactedName)}'` : redactedName
    }: ` +
      (strayCharacterHint === undefined ? "" : `it ${strayCharacterHint}; `) +
      "the name must be 1 to 63 letters, digits or '_' and not begin with a digit",
  );
}

/**
 * Rolls back after a failure. An error from the rollback is swallowed, so that it does not hide the
 * original failure.
 *
 * @returns False if the rollback failed. The connection is then gone, and so is its transaction.
 */
export async function rollBackQuietly(rollback: () => unknown): Promise<boolean> {
  try {
    await rollback();
    return true;
  } catch {
    return false;
  }
}

/** Exceeds the number of statements in any migration, because each one may lose a race once. */
const MAX_MIGRATION_TRIES = 20;

/** PostgreSQL's codes for a lost race. Its messages are in the server's language. */
const LOST_RACE_CODES: ReadonlySet<unknown> = new Set([
  "23505", // unique_violation, in a system catalogue
  "42P07", // duplicate_table, also for an index
  "42701", // duplicate_column
  "42710", // duplicate_object, such as a table's row type
  "40P01", // deadlock_detected
]);

/**
 * Runs a migration, and retries it if another process created the same table, column or index
 * concurrently. On PostgreSQL, `IF NOT EXISTS` does not prevent that error.
 *
 * @param migrate Creates whatever is still missing, so it must be safe to repeat.
 */
export async function runMigration(migrate: () => Promise<void>): Promise<void> {
  for (let tries = 1;; tries++) {
    try {
      return await migrate();
    } catch (error) {
      // Drizzle keeps the database's error in `cause`, and Sequelize in `original`.
      const driverError: unknown = Object(error).cause ?? Object(error).original ?? error;
      const lostRace = LOST_RACE_CODES.has(sqlCodeOf(driverError)) ||
        /already exists|duplicate|concurrently|deadlock/i.test(messageOf(driverError));
      if (!lostRace || tries === MAX_MIGRATION_TRIES) throw error;
    }
  }
}

export { isCopying } from "./postgres_copy.ts";

/** The driver client of each built-in runner, so that the outbox can refuse a runner on a pool. */
const runnerClients: WeakMap<object, unknown> = new WeakMap();

/** Records that `runner` sends its statements through `client`, and returns the runner. */
export function runnerOn(client: unknown, runner: SqlRunner): SqlRunner {
  runnerClients.set(runner, client);
  return runner;
}

/** Returns the client of a built-in runner, or undefined for any other value. */
export function clientOfRunner(runner: object): unknown {
  return runnerClients.get(runner);
}
