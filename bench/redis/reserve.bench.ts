/**
 * Measures how fast the transport's Lua script reserves messages. Run it with `deno bench -A`. If
 * permissions or a Redis server are missing, it measures nothing and prints the remedy to stderr.
 *
 * It starts the test suite's Redis or the `redis-server` on `PATH`. To use a running server on
 * 127.0.0.1 without a password, set `BQ_TEST_REDIS_URL`.
 *
 * An iteration reserves 1,000 messages, so Deno's `iter/s` means thousands of messages per second.
 *
 * @module
 */

import type { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { BACKLOG_SIZE, reserveBacklog } from "./reserve.ts";

const BATCH_SIZES: readonly number[] = [1, 10, 50];
const PERMISSIONS: readonly Deno.PermissionDescriptor[] = [
  { name: "env" },
  { name: "read" },
  { name: "write" },
  { name: "run" },
  { name: "net", host: "127.0.0.1" },
];

/**
 * Connects to the Redis server that the tests use, or returns `undefined` if it cannot. A server
 * that has to be started here stops with this process.
 */
async function tryConnect(): Promise<RespClient | undefined> {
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

const client = await tryConnect();
if (client !== undefined) {
  // The transport's two key layouts, plain lists and Laravel's sorted sets, have a script each.
  for (const layout of ["legacy", "zset"] as const) {
    for (const batch of BATCH_SIZES) {
      Deno.bench({
        name: `reserve ${BACKLOG_SIZE.toLocaleString("en")} messages, ${layout}, ${batch} a call`,
        group: `Lua reserve, ${layout}: iter/s is thousands of messages a second`,
        baseline: batch === 1,
        // Deno awaits a benchmark function only if it is declared `async`.
        fn: async (timer) => await reserveBacklog(client, layout, batch, timer),
      });
    }
  }
}
