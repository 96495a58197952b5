/**
 * Reads a Redis server's CPU time, for the benchmarks that measure the load on the server.
 *
 * @module
 */

import type { Redis } from "ioredis";

/** Returns the user and system CPU time that the server has used since it started. */
export async function serverCpuUs(client: Redis): Promise<number> {
  const times = (await client.info("cpu")).matchAll(/^used_cpu_(?:sys|user):([\d.]+)/gm);
  return [...times].reduce((sum, [, seconds]) => sum + Number(seconds) * 1e6, 0);
}
