/**
 * Checks outage detection on the native client (`transports/pulsar/clients/native_outages.ts`), for
 * `native_outage_test.ts`. One worker reads a plain topic, and another a partitioned topic. The
 * program moves both topics, and then kills and restarts the broker.
 *
 * Argument: the folder of the addon `pulsar-client`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { startPulsar } from "../../../fixtures/brokers/mod.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { callAdminApi, topicPath } from "../peer.ts";

const LONG_WAIT = { timeoutMs: 120_000 };

interface Worker {
  readonly bq: BabelQueue;
  readonly queue: string;
  /** Its event types, the names of started messages, and "aborted" if a handler was aborted. */
  readonly seen: Set<unknown>;
}

const { Client } = createRequire(import.meta.url)(process.argv[2]!);
const broker = await startPulsar({ own: true });
const client = new Client({ serviceUrl: broker.binaryUrl });
let isOutageOver = false;

/** Until the outage is over, the handler of the message named "long" runs until it is aborted. */
function startWorker(queue: string): Worker {
  const seen = new Set<unknown>();
  const bq = new BabelQueue(pulsar({ client, adminUrl: broker.adminUrl }), {
    queue,
    deadLetter: true,
    onEvent: ({ type }) => void seen.add(type),
  });
  bq.handle(SAMPLE_URN, async ({ name }, { signal }) => {
    seen.add(name);
    if (name !== "long" || isOutageOver) return;
    await once(signal, "abort");
    seen.add("aborted");
  });
  void bq.run({ concurrency: 5 });
  return { bq, queue, seen };
}

async function publishAndAwaitStart({ bq, seen }: Worker, name: string): Promise<void> {
  await eventually(() => bq.health().ok, LONG_WAIT);
  await bq.publish(SAMPLE_URN, { name });
  await eventually(() => seen.has(name), LONG_WAIT);
}

await callAdminApi(broker, "PUT", `${topicPath("partitioned")}/partitions`, 2);
const workers = ["plain", "partitioned"].map(startWorker);

// Unloading a topic, as Pulsar does to move it, must not count as an outage.
for (const worker of workers) {
  await publishAndAwaitStart(worker, "long");
  await callAdminApi(broker, "PUT", `${topicPath(worker.queue)}/unload`);
  await publishAndAwaitStart(worker, "after the move");
  assert.ok(!worker.seen.has("disconnected"), `moving '${worker.queue}' caused a disconnect`);
  assert.ok(!worker.seen.has("aborted"), `moving '${worker.queue}' aborted a handler`);
}
console.log("moved");

// When the broker dies, each worker reports the outage and aborts its handler.
await broker.kill();
for (const { bq, seen } of workers) {
  await eventually(() => seen.has("disconnected") && seen.has("aborted"), LONG_WAIT);
  const { ok, connected } = bq.health();
  assert.deepEqual({ ok, connected }, { ok: false, connected: false });
  seen.clear();
}
console.log("reported");

// After the restart, each worker reconnects and receives the aborted message again.
isOutageOver = true;
await broker.restart();
console.log("restarted");
for (const worker of workers) {
  await eventually(() => worker.seen.has("connected") && worker.seen.has("long"), LONG_WAIT);
  await publishAndAwaitStart(worker, "after the outage");
  await worker.bq.close();
}
console.log("resumed");
await client.close();
await broker.stop();
