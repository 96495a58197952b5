/**
 * Runs `examples/edge/orders` locally, for `deno task edge`. It starts Redis, an HTTP gateway to
 * Redis (the _bridge_), the edge function on workerd, and the queue worker on Bun.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { shutdownSignal } from "@bq/core/process";
import { startRedis } from "../tests/fixtures/brokers/redis.ts";
import { platformPath } from "../tests/fixtures/child.ts";
import { startWorkerd, workerd } from "../tests/fixtures/workerd_program.ts";
import { withBridge } from "../tests/transports/redis/http_bridge.ts";

const EXAMPLE_DIR = "examples/edge/orders";

const bun = platformPath("bun");
if (bun === null || workerd === undefined) {
  console.error("Cannot start the example: Bun or workerd is missing; run 'npm ci'");
  process.exit(1);
}

const { stop } = shutdownSignal();
const redis = await startRedis({ own: true });
await withBridge(Number(new URL(redis.url).port), async ({ url, token }) => {
  const edge = await startWorkerd(`${EXAMPLE_DIR}/edge.ts`, { REDIS_URL: url, REDIS_TOKEN: token });
  try {
    if (stop.aborted) return;
    const worker = spawn(bun, [`${EXAMPLE_DIR}/worker.ts`, redis.url], {
      env: {},
      stdio: "inherit",
    });
    // Ctrl-C also stops Redis and discards its data, so a graceful shutdown would gain nothing.
    stop.addEventListener("abort", () => worker.kill("SIGKILL"));
    console.log(`Open ${edge.url} and place an order. Ctrl-C stops the example.`);
    await once(worker, "close");
    // The worker should exit only on Ctrl-C, so any other exit is a failure.
    if (!stop.aborted) process.exitCode = 1;
  } finally {
    await edge.stop();
    process.stderr.write(edge.log());
  }
}).finally(() => redis.stop());
