/**
 * Measures the peak memory of a process that redrives 1,000,000 dead letters on Redis.
 *
 * Run `deno run -A bench/redrive.bench.ts`, or the same file with `bun` or `node`. An argument is added to the
 * title of the row, to name a flag of the engine.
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

let peak = 0;
await redrive(redis(broker.url), "orders.dlq", {
  onProgress({ redriven }) {
    if (redriven % 5_000 === 0) peak = Math.max(peak, process.memoryUsage.rss());
  },
});
report("peak MB, 10^6 records", process.argv[2] ?? "", peak / 1e6, { atMost: 150 });
assert.equal(Number(await server.text("LLEN", "orders")), RECORDS);

await server.close();
await broker.stop();
