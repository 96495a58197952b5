/**
 * Measures the peak memory of a process that redrives 1,000,000 dead letters on Redis, after a dry run.
 *
 * Run `deno run -A bench/redrive.bench.ts`, or the same file with `bun` or `node`.
 *
 * @module
 */

import assert from "node:assert/strict";
import process from "node:process";
import { annotate, EnvelopeCodec } from "@bq/core/codec";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { startRedis } from "../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../tests/fixtures/brokers/resp.ts";
import { dataOf, URN } from "./load.ts";
import { report } from "./measure.ts";

const RECORDS = 1_000_000;
const FILL =
  "for i = 1, ARGV[1] do redis.call('RPUSH', KEYS[1], ARGV[2] .. ARGV[4] + i .. ARGV[3]) end";

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);
const message = EnvelopeCodec.make(URN, dataOf(0), { queue: "orders" });
const record = EnvelopeCodec.encode(annotate(message, "failed", "orders"));
// The server makes the records, so that they do not count as memory of this process.
for (let first = 0; first < RECORDS; first += 50_000) {
  const parts = record.split(message.meta.id);
  await server.text("EVAL", FILL, "1", "orders.dlq", "50000", ...parts, String(first));
}

for (const dryRun of [true, false]) {
  let peak = 0;
  const result = await redrive(redis(broker.url), "orders.dlq", {
    dryRun,
    onProgress({ redriven, skipped }) {
      if ((redriven + skipped) % 5_000 === 0) peak = Math.max(peak, process.memoryUsage.rss());
    },
  });
  assert.equal(dryRun ? result.skipped : result.redriven, RECORDS);
  report(`peak MB of a ${dryRun ? "dry run" : "redrive"}`, "10^6 records", peak / 1e6, {
    atMost: 150,
  });
}
assert.equal(Number(await server.text("LLEN", "orders")), RECORDS);

await server.close();
await broker.stop();
