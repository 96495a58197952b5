/**
 * Measures the time that the Redis server spends in `zset_work.lua`, the script that reserves
 * messages (_jobs_) in the zset layout, which stores a queue as Laravel does. `redis.bench.ts` uses
 * this to compare the script's modes.
 *
 * @module
 */

import { type ZsetKeys, zsetKeys } from "../../transports/redis/layouts/zset.ts";
import { RespClient } from "../../tests/fixtures/brokers/mod.ts";
import type { Script } from "../../transports/redis/client.ts";
import { ZSET_WORK } from "../../transports/redis/lua/scripts.ts";
import { dataOf } from "../support/load.ts";

export interface ScriptOptions {
  /** How the script raises `attempts`: by editing the digits, or by re-encoding the whole body. */
  readonly mode: "splice" | "cjson";
  /** Jobs reserved per call. */
  readonly batch: number;
  /** The approximate number of extra bytes in each payload. */
  readonly pad: number;
}

/** The name is as long as those in `ours.ts`, so that keys and bodies have the same sizes. */
const QUEUE = `b-${crypto.randomUUID()}`;
const QUEUE_KEYS: ZsetKeys = zsetKeys(QUEUE);
/** The script's `KEYS`, in the order that it expects. */
const SCRIPT_KEYS: readonly string[] = [
  ...[QUEUE_KEYS.ready, QUEUE_KEYS.reserved, QUEUE_KEYS.notify, QUEUE_KEYS.delayed],
  `${QUEUE_KEYS.reserved}:scratch`,
  `${QUEUE_KEYS.reserved}:crashes`,
];
const NOW_S = "1760000000";

/**
 * Returns the keys and arguments of a call that only reserves. After the keys come: the batch size,
 * the time and the lease deadline in seconds, no limit on moving due jobs (-1), requeuing of
 * expired leases (1), the byte limit, the mode, no `maxAttempts`, and no jobs to settle.
 */
function keysAndArgs({ mode, batch }: ScriptOptions): string[] {
  return [...SCRIPT_KEYS, String(batch), NOW_S, "1760000090", "-1", "1", "262144", mode, "", ""];
}

/** Builds an envelope whose ids contain `sequence`, so that every body is unique. */
function buildBody(payloadJson: string, sequence: number): string {
  const id = String(sequence).padStart(12, "0");
  return `{"job":"urn:babel:orders:created","trace_id":"7b3f9c2a-e41d-4f88-9b2a-${id}",` +
    `"data":${payloadJson},"meta":{"id":"f1e2d3c4-b5a6-4789-90ab-${id}",` +
    `"queue":"${QUEUE}","lang":"node","schema_version":1,"created_at":1749132727000},"attempts":0}`;
}

/** Resets the queue, and pushes `count` jobs, each with a token that wakes an idle worker. */
async function fillQueue(client: RespClient, count: number, padBytes: number): Promise<void> {
  await client.call("DEL", ...SCRIPT_KEYS);
  const payloadJson = JSON.stringify(dataOf(padBytes));
  // Push at most 1,000 jobs, or about 1 MB, per command. The smallest job has about 300 bytes.
  const jobsPerPush = Math.max(1, Math.min(1_000, Math.floor(1_000_000 / (padBytes + 300))));
  for (let pushed = 0; pushed < count; pushed += jobsPerPush) {
    const length = Math.min(jobsPerPush, count - pushed);
    const bodies = Array.from({ length }, (_, index) => buildBody(payloadJson, pushed + index));
    await client.call("RPUSH", QUEUE_KEYS.ready, ...bodies);
    await client.call("RPUSH", QUEUE_KEYS.notify, ...bodies.map(() => "1"));
  }
}

/** Returns the server's time per reserved job in microseconds, according to `INFO commandstats`. */
export async function measureScriptUs(
  port: number,
  options: ScriptOptions,
  jobCount: number,
): Promise<number> {
  const client = await RespClient.connect(port);
  try {
    await fillQueue(client, jobCount, options.pad);
    await client.call("SCRIPT", "LOAD", ZSET_WORK.source);
    await client.call("CONFIG", "RESETSTAT");
    const callCount = Math.ceil(jobCount / options.batch);
    // Pipeline up to 16 calls at a time.
    for (let sent = 0; sent < callCount; sent += 16) {
      await Promise.all(
        Array.from(
          { length: Math.min(16, callCount - sent) },
          () => runScript(client, ZSET_WORK, options),
        ),
      );
    }
    const stats = await client.text("INFO", "commandstats");
    const spentUs = Number(/cmdstat_evalsha:calls=\d+,usec=(\d+)/.exec(stats)?.[1]);
    // The script's byte limit can cut a batch short, so leave out the jobs that are still queued.
    return spentUs / (jobCount - Number(await client.call("LLEN", QUEUE_KEYS.ready)));
  } finally {
    await client.call("DEL", ...SCRIPT_KEYS);
    await client.close();
  }
}

async function runScript(
  client: RespClient,
  script: Script,
  options: ScriptOptions,
): Promise<void> {
  await client.call("EVALSHA", script.sha, SCRIPT_KEYS.length, ...keysAndArgs(options));
}
