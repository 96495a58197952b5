/**
 * Moves the topics of two native workers, and then kills and restarts their broker. Argument: the addon's folder.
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

const PATIENT = { timeoutMs: 120_000 };

interface Worker {
  readonly bq: BabelQueue;
  readonly queue: string;
  /** The types of its events, and the names of the messages that it has started. */
  readonly seen: Set<unknown>;
}

const { Client } = createRequire(import.meta.url)(process.argv[2]!);
const broker = await startPulsar({ own: true });
const client = new Client({ serviceUrl: broker.binaryUrl });
let isBack = false;

function startWorker(queue: string): Worker {
  const seen = new Set<unknown>();
  const bq = new BabelQueue(pulsar({ client, adminUrl: broker.adminUrl }), {
    queue,
    deadLetter: true,
    onEvent: ({ type }) => void seen.add(type),
  });
  bq.handle(SAMPLE_URN, async ({ name }, { signal }) => {
    seen.add(name);
    if (name !== "long" || isBack) return;
    await once(signal, "abort");
    seen.add("aborted");
  });
  void bq.run({ concurrency: 5 });
  return { bq, queue, seen };
}

async function send({ bq, seen }: Worker, name: string): Promise<void> {
  await eventually(() => bq.health().ok, PATIENT);
  await bq.publish(SAMPLE_URN, { name });
  await eventually(() => seen.has(name), PATIENT);
}

await callAdminApi(broker, "PUT", `${topicPath("partitioned")}/partitions`, 2);
const workers = ["plain", "partitioned"].map(startWorker);
for (const worker of workers) {
  await send(worker, "long");
  await callAdminApi(broker, "PUT", `${topicPath(worker.queue)}/unload`);
  await send(worker, "after the move");
  assert.ok(!worker.seen.has("disconnected") && !worker.seen.has("aborted"));
}
console.log("moved");

await broker.kill();
for (const { bq, seen } of workers) {
  await eventually(() => seen.has("disconnected") && seen.has("aborted"), PATIENT);
  const { ok, connected } = bq.health();
  assert.deepEqual({ ok, connected }, { ok: false, connected: false });
  seen.clear();
}
console.log("reported");

isBack = true;
await broker.restart();
console.log("restarted");
for (const worker of workers) {
  await eventually(() => worker.seen.has("connected") && worker.seen.has("long"), PATIENT);
  await send(worker, "after the outage");
  await worker.bq.close();
}
console.log("resumed");
await client.close();
await broker.stop();
