/**
 * Compares the start and shutdown of programs that are not bundled with BullMQ's, on Node, Deno and
 * Bun. Both libraries have default options. This benchmark itself runs only on Deno.
 *
 * It first installs the working tree into a temporary project for each platform, which needs the
 * npm registry. Then it times a first publish, `bq stats`, a worker's start until its first
 * handler, and an idle worker's shutdown. Before each run, both libraries' queues hold one message.
 *
 * @module
 */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { Queue } from "bullmq";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { createProjects } from "./projects.ts";
import {
  type Command,
  compare,
  PLATFORMS,
  timeShutdown,
  timeStart,
  type Timing,
} from "./timing.ts";

const parent = mkdtempSync(`${tmpdir()}/bq-installed-`);
await createProjects(parent);

const broker = await startRedis({ own: true });
const proxy = await atDistance(broker.port);
const admin = new Redis(broker.url);
const bq = new BabelQueue(redis(broker.url), { queue: "orders" });
const bullQueue = new Queue("orders", { connection: { host: "127.0.0.1", port: broker.port } });

async function resetQueues(): Promise<void> {
  await admin.flushall();
  await bq.publish("urn:babel:orders:created", { order_id: 1042 });
  await bullQueue.add("created", { order_id: 1042 });
}

console.log(`Installed packages, Redis ${AWAY}`);
const port = `${proxy.port}`;
try {
  for (const platform of PLATFORMS) {
    const contender = (time: (command: Command) => Promise<Timing>, ...args: string[]) => () =>
      resetQueues().then(() => time({ platform, folder: `${parent}/${platform}`, args }));
    const cli = platform === "deno" ? "@bq/cli/bin" : "node_modules/.bin/babelqueue";
    await compare(`First publish on ${platform}`, {
      "ours": contender(timeStart, "redis_ours.js", port),
      "BullMQ": contender(timeStart, "redis_bullmq.js", port),
    });
    await compare(`A queue's counts on ${platform}`, {
      "bq stats": contender(timeStart, cli, `--url=redis://127.0.0.1:${port}`, "stats", "orders"),
      "BullMQ": contender(timeStart, "counts_bullmq.js", port),
    });
    await compare(`A worker's first handler on ${platform}`, {
      "ours": contender(timeStart, "worker_ours.js", port, "--exit"),
      "BullMQ": contender(timeStart, "worker_bullmq.js", port, "--exit"),
    });
    await compare(`An idle worker's shutdown on ${platform}`, {
      "ours": contender(timeShutdown, "worker_ours.js", port),
      "BullMQ": contender(timeShutdown, "worker_bullmq.js", port),
    });
  }
} finally {
  await Promise.all([bq.close(), bullQueue.close(), admin.quit()]);
  await proxy.stop();
  await broker.stop();
  rmSync(parent, { recursive: true });
}
