/**
 * Measures the peak memory of a process (`redrive_program.ts`) that sends 1,000,000 dead letters on
 * Redis back to their queue.
 *
 * The redrive runs on Redis, and the figure is the process's resident memory. In a long run, V8
 * grows its young generation (to 128 MB on Node), which you can limit with `--max-semi-space-size`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { annotate, EnvelopeCodec } from "@bq/core/codec";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { dataOf, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

const DEAD_LETTER_COUNT = 1_000_000;
const PROGRAM = fileURLToPath(new URL("./redrive_program.ts", import.meta.url));
/** Pushes `ARGV[1]` dead letters: the text `ARGV[2]`, the id `ARGV[4] + i`, then `ARGV[3]`. */
const FILL_SCRIPT =
  "for i = 1, ARGV[1] do redis.call('RPUSH', KEYS[1], ARGV[2] .. ARGV[4] + i .. ARGV[3]) end";

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);
const message = EnvelopeCodec.make(URN, dataOf(0), { queue: "orders" });
const deadLetter = EnvelopeCodec.encode(annotate(message, "failed", "orders"));

console.log(`Redrive on ${platform}`);
for (let offset = 0; offset < DEAD_LETTER_COUNT; offset += 50_000) {
  const pieces = deadLetter.split(message.meta.id);
  await server.text("EVAL", FILL_SCRIPT, "1", "orders.dlq", "50000", ...pieces, String(offset));
}
const runtimeArgs = platform === "deno" ? ["run", "-A"] : [];
const peakBytes = execFileSync(process.execPath, [...runtimeArgs, PROGRAM, broker.url], {
  encoding: "utf8",
});
assert.equal(Number(await server.text("LLEN", "orders")), DEAD_LETTER_COUNT);
report("peak MB of redrive(), 10^6 dead letters", Number(peakBytes) / 1e6);

await server.close();
await broker.stop();
