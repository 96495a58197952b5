/**
 * Measures the time that the server spends in the reserve script.
 *
 * @module
 */

import { type ZsetKeys, zsetKeys } from "@bq/redis";
import { RespClient } from "../../tests/fixtures/brokers/mod.ts";
import type { Script } from "../../transports/redis/client.ts";
import { ZSET_WORK } from "../../transports/redis/lua/scripts.ts";
import { dataOf } from "../support/load.ts";

/** One way of reserving. */
export interface Reserve {
  readonly mode: "splice" | "cjson";
  /** Jobs a call. */
  readonly batch: number;
  /** Bytes of data beyond the smallest. */
  readonly pad: number;
}

/** As long as the name of the worker's queue, so that keys and bodies have the same sizes. */
const QUEUE = `b-${crypto.randomUUID()}`;
/** The keys of the measurements. */
const KEYS: ZsetKeys = zsetKeys(QUEUE);
/** The keys in the order of the script. */
const NAMES: readonly string[] = [
  ...[KEYS.ready, KEYS.reserved, KEYS.notify, KEYS.delayed],
  `${KEYS.reserved}:scratch`,
  `${KEYS.reserved}:crashes`,
];
const NOW = "1760000000";

/** Keys and arguments of a call that settles nothing. */
function argumentsOf({ mode, batch }: Reserve): string[] {
  return [...NAMES, String(batch), NOW, "1760000090", "-1", "1", "262144", mode, "", ""];
}

/** Returns a unique body. */
function bodyOf(data: string, at: number): string {
  const id = String(at).padStart(12, "0");
  return `{"job":"urn:babel:orders:created","trace_id":"7b3f9c2a-e41d-4f88-9b2a-${id}",` +
    `"data":${data},"meta":{"id":"f1e2d3c4-b5a6-4789-90ab-${id}",` +
    `"queue":"${QUEUE}","lang":"node","schema_version":1,"created_at":1749132727000},"attempts":0}`;
}

/** Fills the ready list. */
async function fill(client: RespClient, count: number, pad: number): Promise<void> {
  await client.call("DEL", ...NAMES);
  const data = JSON.stringify(dataOf(pad));
  const page = Math.max(1, Math.min(1_000, Math.floor(1_000_000 / (pad + 300))));
  for (let at = 0; at < count; at += page) {
    const length = Math.min(page, count - at);
    const bodies = Array.from({ length }, (_, index) => bodyOf(data, at + index));
    await client.call("RPUSH", KEYS.ready, ...bodies);
    await client.call("RPUSH", KEYS.notify, ...bodies.map(() => "1"));
  }
}

/** Time that the server spends on one job, in microseconds, by its own count. */
export async function serverTime(port: number, reserve: Reserve, jobs: number): Promise<number> {
  const client = await RespClient.connect(port);
  try {
    await fill(client, jobs, reserve.pad);
    await client.call("SCRIPT", "LOAD", ZSET_WORK.source);
    await client.call("CONFIG", "RESETSTAT");
    const calls = Math.ceil(jobs / reserve.batch);
    for (let at = 0; at < calls; at += 16) {
      await Promise.all(
        Array.from({ length: Math.min(16, calls - at) }, () => call(client, ZSET_WORK, reserve)),
      );
    }
    const stats = await client.text("INFO", "commandstats");
    const spent = Number(/cmdstat_evalsha:calls=\d+,usec=(\d+)/.exec(stats)?.[1]);
    return spent / (jobs - Number(await client.call("LLEN", KEYS.ready)));
  } finally {
    await client.call("DEL", ...NAMES);
    await client.close();
  }
}

async function call(client: RespClient, script: Script, reserve: Reserve): Promise<void> {
  await client.call("EVALSHA", script.sha, NAMES.length, ...argumentsOf(reserve));
}
