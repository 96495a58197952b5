/**
 * Relays 1,000,000 rows of PostgreSQL and shows the memory of the process after each tenth: it must not grow with the
 * rows. `BQ_BENCH_ROWS` says how many rows there are.
 *
 * Run `deno run -A bench/outbox_memory.bench.ts`, `bun bench/outbox_memory.bench.ts` or
 * `node bench/outbox_memory.bench.ts`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { OutboxRelay, postgresStore } from "@bq/core/outbox";
import { redis } from "@bq/redis";
import postgres from "postgres";
import { RespClient, startRedis, startSql } from "../tests/fixtures/brokers/mod.ts";
import { platform, report } from "./measure.ts";
import { fill } from "./outbox_ours.ts";

const ROWS = Number(process.env["BQ_BENCH_ROWS"] ?? 1_000_000);
/** The last tenth may have this much more than the second, in MB. */
const MAX_GROWTH_MB = 32;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {} });
await fill(sql, "million", ROWS);
const server = await RespClient.connect(broker.port);
const bq = new BabelQueue(redis(`redis://127.0.0.1:${broker.port}/0`), {
  queue: "million",
  onEvent: () => {},
});

const stop = new AbortController();
const tenths: number[] = [];
let count = 0;
const start = performance.now();
bq.use({
  name: "count",
  event: (event) => {
    if (event.type !== "outboxPublished") return;
    count += event.count;
    if (count < (tenths.length + 1) * ROWS / 10) return;
    tenths.push(Math.round(process.memoryUsage().rss / 2 ** 20));
    // The broker need not hold a million messages.
    void server.text("FLUSHALL");
    if (tenths.length === 10) stop.abort();
  },
});
await new OutboxRelay(bq, postgresStore(sql, { table: "million" }), {
  batchSize: 500,
  backlogIntervalMs: 0,
}).run({ signal: stop.signal });
const seconds = (performance.now() - start) / 1_000;
const growth = tenths[9]! - tenths[1]!;
console.log(
  `outbox on ${platform}: ${count} rows in ${seconds.toFixed(0)} s; MB after each tenth: ${
    tenths.join(" ")
  }`,
);
report("growth in MB from 20 % to 100 % of the rows", `${ROWS} rows`, growth, {
  atMost: MAX_GROWTH_MB,
});
await bq.close();
await server.close();
await sql.end();
await broker.stop();
await database.stop();
process.exit(growth <= MAX_GROWTH_MB ? 0 : 1);
