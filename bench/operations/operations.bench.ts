/**
 * Measures operations on Redis: `groups` beside a bare loop, and the peak memory of `groups` and of a writer.
 * An argument, `groups` or `writer`, runs one half. It reads the peak from `/proc`, so it needs Linux.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { annotate, EnvelopeCodec } from "@bq/core/codec";
import { groups } from "@bq/core/operations";
import { redis } from "@bq/redis";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { dataOf, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { bareLoop } from "./program.ts";

const DLQ = "orders.dlq";
const PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));
const BQ = fileURLToPath(new URL("../../cli/bin.ts", import.meta.url));
/** Each record gets its own id and its own number in the error; with `words`, that number is spelt in letters. */
const FILL = `for i = ARGV[1] + 1, ARGV[2] do
  local n = ARGV[6] == 'words' and string.gsub(i, '%d', function(d) return string.char(103 + d) end) or i
  redis.call('RPUSH', KEYS[1], ARGV[3] .. i .. ARGV[4] .. n .. ARGV[5])
end`;

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);
const half = process.argv[2];

async function fill(count: number, errors: "numbers" | "words" = "numbers"): Promise<void> {
  const message = EnvelopeCodec.make(URN, dataOf(0), { queue: "orders" });
  const error = "Timeout after 3000 ms while charging order #";
  const record = EnvelopeCodec.encode(annotate(message, "failed", "orders", { error }));
  const parts = record.split(new RegExp(`${message.meta.id}|#`));
  assert.equal(parts.length, 3);
  await server.text("FLUSHALL");
  for (let first = 0; first < count; first += 50_000) {
    const last = Math.min(count, first + 50_000);
    await server.text("EVAL", FILL, "1", DLQ, `${first}`, `${last}`, ...parts, errors);
  }
}

/** Runs a program; gives its time in milliseconds, its peak resident memory in MB, and its output. */
async function run(...args: string[]): Promise<{ ms: number; peak: number; output: string }> {
  const before = platform === "deno" ? ["run", "-A"] : [];
  const startMs = performance.now();
  const child = spawn(process.execPath, [...before, ...args], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  let output = "";
  let peak = 0;
  child.stdout.on("data", (text) => output += text);
  const timer = setInterval(() => {
    if (child.exitCode !== null) return;
    try {
      const status = readFileSync(`/proc/${child.pid}/status`, "utf8");
      peak = Math.max(peak, Number(/VmHWM:\s*(\d+)/.exec(status)?.[1] ?? 0) * 1_024 / 1e6);
    } catch {
      // The process has just ended.
    }
  }, 10);
  const code = await new Promise((resolve) => child.on("close", resolve));
  clearInterval(timer);
  assert.equal(code, 0);
  return { ms: performance.now() - startMs, peak, output };
}

async function timed(work: () => Promise<number>): Promise<number> {
  const startMs = performance.now();
  assert.equal(await work(), 100_000);
  return 1 / (performance.now() - startMs);
}

console.log(`Operations on ${platform}`);
if (half !== "writer") {
  await fill(100_000);
  const bq = new BabelQueue(redis(broker.url));
  const own = () => timed(async () => (await groups(bq, DLQ)).groups[0]!.count);
  const bare = () => timed(() => bareLoop(broker.url));
  report("groups() / bare loop, 10^5 dead letters", await ratioInTurn(3, own, bare));
  await bq.close();

  const peaks: number[] = [];
  const command = async (): Promise<number> => {
    const result = await run(BQ, "dlq", "groups", DLQ, "--url", broker.url, "--json");
    assert.match(result.output, /"count":100000/);
    peaks.push(result.peak);
    return 1 / result.ms;
  };
  const program = async (): Promise<number> => 1 / (await run(PROGRAM, "bare", broker.url)).ms;
  report("bq dlq groups / bare program, 10^5 dead letters", await ratioInTurn(3, command, program));
  // The first run also compiles the sources.
  report("peak MB of bq dlq groups, 10^5 dead letters", Math.max(...peaks.slice(1)));
}
if (half !== "groups") {
  for (const power of [4, 5, 6]) {
    await fill(10 ** power);
    const { peak } = await run(PROGRAM, "redrive", broker.url);
    assert.equal(Number(await server.text("LLEN", "orders")), 10 ** power);
    report(`peak MB of planRedrive and apply, 10^${power} dead letters`, peak);
  }
  await fill(1_000_000, "words");
  report(
    "peak MB of groups(), 10^6 different errors",
    (await run(PROGRAM, "groups", broker.url)).peak,
  );
}

await server.close();
await broker.stop();
