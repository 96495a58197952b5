/**
 * Measures how well four processes keep to a shared rate limit, and a batch handler beside one call for each message.
 *
 * @module
 */

import postgres from "postgres";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { tableName } from "../../tests/fixtures/databases.ts";
import { runLimitedWorkers } from "../../tests/features/rate_limit/limited_workers.ts";
import { items } from "../support/broker_ours.ts";
import { countdown, perSecond, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 3_000);
const LIMIT = { max: 100, perMs: 1_000 };
/** Enough for ten full spans. */
const LIMITED_JOBS = 1_100;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {} });

/** Returns the times at which the handlers of four processes start, in order. */
async function limitedStarts(client: "redis" | "postgres", url: string): Promise<number[]> {
  const queue = tableName();
  const store = { client, url, table: queue };
  const plan = { redisUrl: broker.url, queue, urn: URN, store, ...LIMIT, workers: 4 };
  const on = platform === "node" ? "node24" : platform as "deno" | "bun";
  const reports = await runLimitedWorkers(on, plan, LIMITED_JOBS);
  return reports.flatMap(({ starts }) => starts).sort((a, b) => a - b);
}

/** Writes one row for each message of a full queue; rows a second. */
async function rows(inBatches: boolean, concurrency: number): Promise<number> {
  const table = tableName();
  await sql`CREATE TABLE ${sql(table)} (id text PRIMARY KEY, customer text, total_cents int)`;
  const bq = new BabelQueue(redis(broker.url), { queue: table, deadLetter: true, concurrency });
  for (const page of items(JOBS, 500)) await bq.publishMany(page);
  const { done, tick } = countdown(JOBS);
  const insert = async (
    orders: readonly { data: Record<string, unknown>; ctx: { messageId: string } }[],
  ): Promise<void> => {
    const values = orders.map(({ data, ctx }) => ({
      id: ctx.messageId,
      customer: String(data["customer"]),
      total_cents: Number(data["total_cents"]),
    }));
    await sql`INSERT INTO ${sql(table)} ${sql(values)}`;
    orders.forEach(tick);
  };
  if (inBatches) bq.handleBatch(URN, insert);
  else bq.handle(URN, (data, ctx) => insert([{ data, ctx }]));
  const stop = new AbortController();
  const start = performance.now();
  const running = bq.run({ signal: stop.signal });
  await done;
  const tookMs = performance.now() - start;
  stop.abort();
  await running;
  await bq.close();
  return perSecond(JOBS, tookMs);
}

console.log(`Flow control on ${platform}, ${ROUNDS} rounds of ${JOBS} rows`);
const STORES = [["Redis", "redis", broker], ["PostgreSQL", "postgres", database]] as const;
for (const [title, client, { url }] of STORES) {
  const starts = await limitedStarts(client, url);
  const within = starts.map((from, at) => starts.findLastIndex((ms) => ms < from + 1_000) - at + 1);
  report(`limit of 100 in ${title}: most starts in a second`, Math.max(...within));
  // The first hundred need no wait, so they would raise the average.
  const average = perSecond(starts.length - LIMIT.max, starts.at(-1)! - starts[0]!);
  report(`limit of 100 in ${title}: starts a second on average`, average);
}
for (const [title, concurrency] of [["1 handler", 1], ["10 handlers", 10]] as const) {
  report(
    `rows into PostgreSQL, handleBatch / handle, ${title}`,
    await ratioInTurn(ROUNDS, () => rows(true, concurrency), () => rows(false, concurrency)),
  );
}

await sql.end();
await database.stop();
await broker.stop();
