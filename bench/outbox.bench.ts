/**
 * Measures the relay of an outbox on PostgreSQL and Redis beside a bare loop, and the way from the write of a row to
 * the handler beside two job queues on the same PostgreSQL, all in turn. Only the ratios mean something; allow a tenth
 * for noise.
 *
 * Run `deno bench -A bench/outbox.bench.ts`, `bun bench/outbox.bench.ts` or `node bench/outbox.bench.ts`.
 * `BQ_BENCH_ROUNDS` (3) says how often everything is measured, `BQ_BENCH_JOBS` (20,000) how many rows there are.
 *
 * @module
 */

import process from "node:process";
import postgres from "postgres";
import { startRedis, startSql } from "../tests/fixtures/brokers/mod.ts";
import { dataOf } from "./load.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { fill, relays, writesToHandled } from "./outbox_ours.ts";
import { bareRelay, boss, graphile } from "./outbox_peers.ts";

const ROUNDS = Number(process.env["BQ_BENCH_ROUNDS"] ?? 3);
const JOBS = Number(process.env["BQ_BENCH_JOBS"] ?? 20_000);

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {}, max: 10 });
const name = (): string => `t_${crypto.randomUUID().slice(0, 8)}`;

console.log(`outbox on ${platform}, ${ROUNDS} rounds of ${JOBS} rows; times as fast`);

for (const [batch, goal] of [[100, 0.8], [500, undefined]] as const) {
  const filled = async (): Promise<string> => {
    const table = name();
    await fill(sql, table, JOBS);
    return table;
  };
  const value = await ratioInTurn(
    3 * ROUNDS, // These rounds are short.
    async () => await relays(sql, broker.port, await filled(), name(), batch),
    async () => await bareRelay(sql, broker.port, await filled(), name(), batch),
  );
  report(`relay / bare loop, ${batch} rows a batch`, "0.3 KB", value, goal);
}

const few = Math.floor(JOBS / 4);
for (const [peer, rate] of [["pg-boss", boss], ["graphile-worker", graphile]] as const) {
  const value = await ratioInTurn(
    ROUNDS,
    () => writesToHandled(sql, broker.port, few),
    () => rate(database.url, few, dataOf(0)),
  );
  report(`write to handler / ${peer}, 50 in flight`, "0.3 KB", value, 1.5);
}

await sql.end();
await broker.stop();
await database.stop();
process.exit(0);
