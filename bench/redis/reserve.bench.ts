/**
 * Measures the throughput of the Lua reserve under `deno bench -A`. Without permissions or a Redis,
 * it says on stderr how to get these rows.
 *
 * @module
 */

import type { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { MESSAGES, reserveBacklog } from "./reserve.ts";

const BATCHES: readonly number[] = [1, 10, 50];
const PERMISSIONS: readonly Deno.PermissionDescriptor[] = [
  { name: "env" },
  { name: "read" },
  { name: "write" },
  { name: "run" },
  { name: "net", host: "127.0.0.1" },
];

/** Connects to the Redis of the tests. One that is started here ends with this process. */
async function connect(): Promise<RespClient | undefined> {
  if (PERMISSIONS.some((needed) => Deno.permissions.querySync(needed).state !== "granted")) {
    console.error("To measure the Lua reserve on Redis too, run: deno bench -A");
    return undefined;
  }
  try {
    const { RespClient, startRedis } = await import("../../tests/fixtures/brokers/mod.ts");
    const client = await RespClient.connect((await startRedis()).port);
    await client.call("PING");
    return client;
  } catch (error) {
    console.error(
      `Cannot measure the Lua reserve: ${(error as Error).message}\n` +
        "Put redis-server on PATH, or set BQ_TEST_REDIS_URL to a Redis on 127.0.0.1 without a password.",
    );
    return undefined;
  }
}

const client = await connect();
if (client !== undefined) {
  for (const layout of ["legacy", "zset"] as const) {
    for (const batch of BATCHES) {
      Deno.bench({
        name: `reserve ${MESSAGES.toLocaleString("en")} messages, ${layout}, ${batch} a call`,
        group: `Lua reserve, ${layout}: iter/s is thousands of messages a second`,
        baseline: batch === 1,
        // Deno waits only for a function that is declared async.
        fn: async (timer) => await reserveBacklog(client, layout, batch, timer),
      });
    }
  }
}
