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
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { platform } from "../support/measure.ts";
import type { Load } from "./erase_jobs_program.ts";

const JOB_COUNT = 100_000;
const ERASED = 4711;

interface Row extends Pick<Load, "oneIn" | "delayMs"> {
  readonly label: string;
  readonly heapMb?: number;
}

const ROWS: readonly Row[] = [
  { label: "one in 100 is the customer's", oneIn: 100 },
  { label: "all are the customer's", oneIn: 1 },
  { label: "all are the customer's, and delayed", oneIn: 1, delayMs: 3_600_000 },
  { label: "all are the customer's, with a heap of 160 MB", oneIn: 1, heapMb: 160 },
];

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);

function runtimeArgs(heapMb: number | undefined): string[] {
  const flags = heapMb ? [`--max-old-space-size=${heapMb}`] : [];
  return platform === "deno" ? ["run", "-A", ...flags.map((flag) => `--v8-flags=${flag}`)] : flags;
}

function runProgram(name: string, argument: string, heapMb?: number): string {
  const path = fileURLToPath(new URL(name, import.meta.url));
  const args = [...runtimeArgs(heapMb), path, broker.url, argument];
  return execFileSync(process.execPath, args, { encoding: "utf8" });
}

console.log(`bq erase on ${platform}, among ${JOB_COUNT} waiting jobs`);
for (const { label, oneIn, delayMs, heapMb } of ROWS) {
  if (heapMb && platform === "bun") continue;
  await server.text("FLUSHALL");
  const load: Load = { jobCount: JOB_COUNT, erasedCustomer: ERASED, oneIn, delayMs };
  runProgram("erase_jobs_program.ts", JSON.stringify(load));
  const { peakMb, seconds } = JSON.parse(runProgram("erase_program.ts", String(ERASED), heapMb));
  assert.equal(Number(await server.text("LLEN", "default")), JOB_COUNT - JOB_COUNT / oneIn);
  console.log(`${label}: ${peakMb} MB, ${seconds} s`);
}

await server.close();
await broker.stop();
