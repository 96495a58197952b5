/**
 * Keeps the `postgres` package from hanging behind a pooler such as PgBouncer in transaction mode.
 *
 * With `prepare: false`, version 4 pipelines a statement's Describe message on a connection that is
 * still waiting for an earlier response. On that response, PgBouncer 1.18 unlinks the server and
 * drops the description ("got packet '1' from server when not linked"), so the connection waits
 * forever. `runUnpipelined` avoids this by not sharing the connection.
 *
 * @module
 */

import { runExclusively } from "./exclusive.ts";

/** The parts of a client that are read here. A transaction has none of them. */
interface Pool<Connection> {
  readonly options?: Readonly<Record<"prepare" | "max" | "max_pipeline", unknown>>;
  reserve(): Promise<Connection & { release(): void }>;
}

const warnedClients: WeakSet<object> = new WeakSet();

/** Returns true for a `postgres` 4 client. Only that version has `stats`. */
export function isPostgres4(client: object): boolean {
  return "stats" in client && "largeObject" in client;
}

/** Returns true for a `postgres` 3 client, 3.4 or later. `Bun.sql` has no `largeObject`. */
export function isPostgres3(client: object): boolean {
  return "largeObject" in client && "reserve" in client && !("stats" in client);
}

/** Warns once per client about `max_pipeline: 1`, which breaks version 3's `begin` under load. */
export function warnOfShortPipeline(client: object): void {
  const maxPipeline = (client as Pool<unknown>).options?.max_pipeline;
  if (maxPipeline !== 1 || isPostgres4(client) || warnedClients.has(client)) return;
  warnedClients.add(client);
  console.warn(
    "BabelQueue: 'max_pipeline: 1' is unsafe with version 3 of the 'postgres' package. Your " +
      "own sql.begin() calls can leave a transaction open on a pooled connection, and later " +
      "writes on that connection are lost. Remove the option. Behind a pooler such as " +
      "PgBouncer, switch to the 'pg' package instead, or keep the option and upgrade to " +
      "version 4 (docs/brokers/hosted.md, 'Behind a pooler')",
  );
}

/** Returns true if the client has `prepare: false`, the usual setting behind a pooler. */
export function mayHavePooler(client: object): boolean {
  return (client as Pool<unknown>).options?.prepare === false;
}

/**
 * Runs a statement, on a connection of its own if pipelining could hang behind a pooler.
 *
 * @param client A client or a transaction.
 * @param run Runs the statement on the connection that it is given.
 */
export async function runUnpipelined<Connection extends object, T>(
  client: Connection,
  run: (connection: Connection) => Promise<T>,
): Promise<T> {
  const pool = client as unknown as Pool<Connection>;
  const { options } = pool;
  // Only version 4 can hang, and with `max_pipeline: 1` it does not pipeline.
  if (!mayHavePooler(client) || options?.max_pipeline === 1 || !isPostgres4(client)) {
    return await run(client);
  }
  // A single-connection client may be inside the user's transaction, which `reserve` would end.
  // Run the statements one at a time instead.
  if (options?.max === 1) return await runExclusively(client, () => run(client));
  const reservedConnection = await pool.reserve();
  try {
    return await run(reservedConnection);
  } finally {
    reservedConnection.release();
  }
}
