/**
 * Connects a trial to a PostgreSQL server that the trial kills.
 *
 * @module
 */

import pg from "pg";

/** Returns a pool that survives lost connections. Without listeners, they would crash the process. */
export function poolOf(url: string): pg.Pool {
  const ignoreError = (): void => {};
  return new pg.Pool({ connectionString: url, max: 4 })
    .on("error", ignoreError)
    .on("connect", (client: pg.PoolClient) => client.on("error", ignoreError));
}
