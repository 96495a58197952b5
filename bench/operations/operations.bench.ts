/**
 * Measures operations on a large dead-letter queue in Redis. Both parts run unless an argument
 * selects one:
 *
 * - `groups`: the speed of grouping dead letters by cause, compared with a loop that only reads and
 *   parses them, and the peak memory of `bq dlq groups`.
 * - `writer`: the peak memory of a _redrive_, which sends the dead letters back to their queue, and
 *   of grouping when every error is different.
 *
 * Peak memory is read from `/proc`, which requires Linux.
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
const CLI = fileURLToPath(new URL("../../cli/bin.ts", import.meta.url));
/**
 * Pushes the dead letters numbered `ARGV[1] + 1` to `ARGV[2]`. Each is built from three pieces of
 * text, `ARGV[3]` to `ARGV[5]`, joined by its number: first as the message id, then as the end of
 * the error. If `ARGV[6]` is `words`, the number in the error is spelled with the letters g to p.
 */
const FILL_SCRIPT = `for i = ARGV[1] + 1, ARGV[2] do
  local n = ARGV[6] == 'words' and string.gsub(i, '%d', function(d) return string.char(103 + d) end) or i
  redis.call('RPUSH', KEYS[1], ARGV[3] .. i .. ARGV[4] .. n .. ARGV[5])
end`;

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);
const selectedPart = process.argv[2];

/**
 * Flushes Redis, and stores `count` dead letters. `groups()` ignores the numbers in an error, so
 * errors that end in `numbers` all form one group, while those that end in `words` form one each.
 */
async function refillDlq(count: number, suffix: "numbers" | "words" = "numbers"): Promise<void> {
  const message = EnvelopeCodec.make(URN, dataOf(0), { queue: "orders" });
  const error = "Timeout after 3000 ms while charging order #";
  const record = EnvelopeCodec.encode(annotate(message, "failed", "orders", { error }));
  const pieces = record.split(new RegExp(`${message.meta.id}|#`));
  assert.equal(pieces.length, 3);
  await server.text("FLUSHALL");
  for (let first = 0; first < count; first += 50_000) {
    const last = Math.min(count, first + 50_000);
    await server.text("EVAL", FILL_SCRIPT, "1", DLQ, `${first}`, `${last}`, ...pieces, suffix);
  }
}

/** Runs a program, and returns its duration, its peak resident memory in MB, and its output. */
async function runProgram(
  ...args: string[]
): Promise<{ ms: number; peak: number; output: string }> {
  const runtimeArgs = platform === "deno" ? ["run", "-A"] : [];
  const startMs = performance.now();
  const child = spawn(process.execPath, [...runtimeArgs, ...args], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  let output = "";
  let peakMb = 0;
  child.stdout.on("data", (text) => output += text);
  // `VmHWM` is the peak resident memory in KiB. It is polled because it disappears on exit.
  const memoryPoller = setInterval(() => {
    if (child.exitCode !== null) return;
    try {
      const status = readFileSync(`/proc/${child.pid}/status`, "utf8");
      peakMb = Math.max(peakMb, Number(/VmHWM:\s*(\d+)/.exec(status)?.[1] ?? 0) * 1_024 / 1e6);
    } catch {
      // The process has just exited.
    }
  }, 10);
  const exitCode = await new Promise((resolve) => child.on("close", resolve));
  clearInterval(memoryPoller);
  assert.equal(exitCode, 0);
  return { ms: performance.now() - startMs, peak: peakMb, output };
}

/** Checks that `work` has counted every dead letter, and returns its speed as 1 / duration. */
async function measureSpeed(work: () => Promise<number>): Promise<number> {
  const startMs = performance.now();
  assert.equal(await work(), 100_000);
  return 1 / (performance.now() - startMs);
}

console.log(`Operations on ${platform}`);
if (selectedPart !== "writer") {
  await refillDlq(100_000);
  const bq = new BabelQueue(redis(broker.url));
  const ours = () => measureSpeed(async () => (await groups(bq, DLQ)).groups[0]!.count);
  const bare = () => measureSpeed(() => bareLoop(broker.url));
  report("groups() / bare loop, 10^5 dead letters", await ratioInTurn(3, ours, bare));
  await bq.close();

  const cliPeaksMb: number[] = [];
  const runCli = async (): Promise<number> => {
    const result = await runProgram(CLI, "dlq", "groups", DLQ, "--url", broker.url, "--json");
    assert.match(result.output, /"count":100000/);
    cliPeaksMb.push(result.peak);
    return 1 / result.ms;
  };
  const runBare = async (): Promise<number> =>
    1 / (await runProgram(PROGRAM, "bare", broker.url)).ms;
  report("bq dlq groups / bare program, 10^5 dead letters", await ratioInTurn(3, runCli, runBare));
  // Ignore the first run, because it also compiles the sources.
  report("peak MB of bq dlq groups, 10^5 dead letters", Math.max(...cliPeaksMb.slice(1)));
}
if (selectedPart !== "groups") {
  for (const exponent of [4, 5, 6]) {
    await refillDlq(10 ** exponent);
    const { peak } = await runProgram(PROGRAM, "redrive", broker.url);
    assert.equal(Number(await server.text("LLEN", "orders")), 10 ** exponent);
    report(`peak MB of planRedrive and apply, 10^${exponent} dead letters`, peak);
  }
  await refillDlq(1_000_000, "words");
  report(
    "peak MB of groups(), 10^6 different errors",
    (await runProgram(PROGRAM, "groups", broker.url)).peak,
  );
}

await server.close();
await broker.stop();
