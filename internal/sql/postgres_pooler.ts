/**
 * Keeps the statements of the package `postgres` from stalling behind PgBouncer in transaction mode.
 *
 * With `prepare: false`, version 4 describes a statement on a connection that still waits for an earlier answer.
 * PgBouncer 1.18 unlinks the server at that answer and drops the description ("got packet '1' from server when not
 * linked"), so the connection waits forever.
 *
 * @module
 */

import { alone } from "./alone.ts";

/** The parts of a client that are read here. A transaction has none of them. */
interface Pool<Connection> {
  readonly options?: Readonly<Record<"prepare" | "max" | "max_pipeline", unknown>>;
  reserve(): Promise<Connection & { release(): void }>;
}

const warned: WeakSet<object> = new WeakSet();

/** True for a client of version 4, which alone has `stats`. */
export function isPostgres4(client: object): boolean {
  return "stats" in client && "largeObject" in client;
}

/** True for a client of version 3, from 3.4 on. `Bun.sql` has no `largeObject`. */
export function isPostgres3(client: object): boolean {
  return "largeObject" in client && "reserve" in client && !("stats" in client);
}

/** Warns once of a client whose own `begin` fails whenever the pool is busy. */
export function warnOfShortPipeline(client: object): void {
  const length = (client as Pool<unknown>).options?.max_pipeline;
  if (length !== 1 || isPostgres4(client) || warned.has(client)) return;
  warned.add(client);
  console.warn(
    "BabelQueue: with 'max_pipeline: 1', your own transactions on 'postgres' 3 are at risk: sql.begin() can " +
      "leave one open in the pool, and later writes on that connection are lost. Remove the option; behind a " +
      "pooler, use 'postgres' 4 or 'pg' (docs/brokers/hosted.md, 'Behind a pooler')",
  );
}

/** Returns true for a client that prepares no statements, which is how one is set up for a pooler. */
export function mayHavePooler(client: object): boolean {
  return (client as Pool<unknown>).options?.prepare === false;
}

/**
 * Runs a statement. Where a pooler is likely, it is alone on its connection.
 *
 * @param client A client or a transaction.
 * @param run Runs the statement on the connection that it is given.
 */
export async function unpipelined<Connection extends object, T>(
  client: Connection,
  run: (connection: Connection) => Promise<T>,
): Promise<T> {
  const pool = client as unknown as Pool<Connection>;
  const { options } = pool;
  if (!mayHavePooler(client) || options?.max_pipeline === 1 || !isPostgres4(client)) {
    return await run(client);
  }
  // A client with one connection can be inside a transaction of the user, which a reservation would end.
  if (options?.max === 1) return await alone(client, () => run(client));
  const reserved = await pool.reserve();
  try {
    return await run(reserved);
  } finally {
    reserved.release();
  }
}
