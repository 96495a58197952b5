/**
 * Measures the peak memory and the time of `bq erase` on Redis, among 100,000 jobs. Each erasure is
 * a new process (`erase_program.ts`). The target is under 400 MB.
 *
 * On a large machine, V8 collects garbage only once the heap is four times what is live. The last
 * row therefore limits the heap, to show what the erasure needs. Bun has no such limit.
 *
 * @module
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { URN } from "../support/load.ts";
import { platform } from "../support/measure.ts";

const JOB_COUNT = 100_000;
const BATCH_SIZE = 1_000;
const ERASED = 4711;
const PROGRAM = fileURLToPath(new URL("./erase_program.ts", import.meta.url));

interface Row {
  readonly label: string;
  /** One job in this many is the erased customer's. */
  readonly oneIn: number;
  readonly delayMs?: number;
  readonly heapMb?: number;
}

const ROWS: readonly Row[] = [
  { label: "one in 100 is the customer's", oneIn: 100 },
  { label: "all are the customer's", oneIn: 1 },
  { label: "all are the customer's, and delayed", oneIn: 1, delayMs: 3_600_000 },
  { label: "all are the customer's, with a heap of 128 MB", oneIn: 1, heapMb: 128 },
];

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);

async function publishJobs({ oneIn, delayMs }: Row): Promise<void> {
  await server.text("FLUSHALL");
  const bq = new BabelQueue(redis(broker.url), { companion: true });
  const jobs = new Jobs(bq);
  for (let first = 0; first < JOB_COUNT; first += BATCH_SIZE) {
    await Promise.all(Array.from({ length: BATCH_SIZE }, (_, index) => {
      const serial = first + index;
      const customer = serial % oneIn === 0 ? ERASED : 8;
      return jobs.publish(URN, { customer, serial }, delayMs ? { delayMs } : {});
    }));
  }
  await bq.close();
}

function runtimeArgs({ heapMb }: Row): string[] {
  const flags = heapMb ? [`--max-old-space-size=${heapMb}`] : [];
  return platform === "deno" ? ["run", "-A", ...flags.map((flag) => `--v8-flags=${flag}`)] : flags;
}

console.log(`bq erase on ${platform}, among ${JOB_COUNT} waiting jobs`);
for (const row of ROWS) {
  if (row.heapMb && platform === "bun") continue;
  await publishJobs(row);
  const args = [...runtimeArgs(row), PROGRAM, broker.url, String(ERASED)];
  const { peakMb, seconds } = JSON.parse(
    execFileSync(process.execPath, args, { encoding: "utf8" }),
  );
  assert.equal(Number(await server.text("LLEN", "default")), JOB_COUNT - JOB_COUNT / row.oneIn);
  console.log(`${row.label}: ${peakMb} MB, ${seconds} s`);
}

await server.close();
await broker.stop();
