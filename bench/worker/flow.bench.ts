/**
 * Measures two flow-control features: how closely four worker processes keep to a shared rate
 * limit, and how much faster `handleBatch` inserts rows into PostgreSQL than `handle` does.
 *
 * The average rate excludes the first 100 starts, which do not wait. The store never grants more
 * than the limit. Any excess comes from the delay between a grant and the handler's start.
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

const [ROUNDS, ROWS] = roundsAndJobs(3, 3_000);
const RATE_LIMIT = { max: 100, perMs: 1_000 };
/** The first 100 messages start immediately, and the rest fill ten full periods of the limit. */
const RATE_LIMITED_MESSAGES = 1_100;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {} });

/**
 * Runs four worker processes that share the rate limit through the store at `url`. Returns the
 * start times of all their handler calls, sorted.
 */
async function recordStartTimes(client: "redis" | "postgres", url: string): Promise<number[]> {
  const queue = tableName();
  const store = { client, url, table: queue };
  const plan = { redisUrl: broker.url, queue, urn: URN, store, ...RATE_LIMIT, workers: 4 };
  const runtime = platform as "deno" | "bun" | "node";
  const workerReports = await runLimitedWorkers(runtime, plan, RATE_LIMITED_MESSAGES);
  return workerReports.flatMap(({ starts }) => starts).sort((a, b) => a - b);
}

/**
 * Fills a queue, and drains it by inserting one row per message: with `handleBatch` if `isBatched`,
 * and otherwise with `handle`. Returns rows per second.
 */
async function measureInserts(isBatched: boolean, concurrency: number): Promise<number> {
  const table = tableName();
  await sql`CREATE TABLE ${sql(table)} (id text PRIMARY KEY, customer text, total_cents int)`;
  const bq = new BabelQueue(redis(broker.url), { queue: table, deadLetter: true, concurrency });
  for (const batch of items(ROWS, 500)) await bq.publishMany(batch);
  const { done, tick } = countdown(ROWS);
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
  if (isBatched) bq.handleBatch(URN, insert);
  else bq.handle(URN, (data, ctx) => insert([{ data, ctx }]));
  const stopController = new AbortController();
  const startMs = performance.now();
  const workerStopped = bq.run({ signal: stopController.signal });
  await done;
  const elapsedMs = performance.now() - startMs;
  stopController.abort();
  await workerStopped;
  await bq.close();
  return perSecond(ROWS, elapsedMs);
}

console.log(`Flow control on ${platform}, ${ROUNDS} rounds of ${ROWS} rows`);
const STORES = [["Redis", "redis", broker], ["PostgreSQL", "postgres", database]] as const;
for (const [title, client, { url }] of STORES) {
  const startsMs = await recordStartTimes(client, url);
  // For each start, count the starts in the one-second window that begins with it.
  const windowCounts = startsMs.map((fromMs, index) =>
    startsMs.findLastIndex((ms) => ms < fromMs + 1_000) - index + 1
  );
  report(`limit of 100 in ${title}: most starts in a second`, Math.max(...windowCounts));
  // The first 100 messages do not have to wait, so counting them would inflate the average.
  const meanRate = perSecond(startsMs.length - RATE_LIMIT.max, startsMs.at(-1)! - startsMs[0]!);
  report(`limit of 100 in ${title}: starts a second on average`, meanRate);
}
for (const [title, concurrency] of [["1 handler", 1], ["10 handlers", 10]] as const) {
  report(
    `rows into PostgreSQL, handleBatch / handle, ${title}`,
    await ratioInTurn(
      ROUNDS,
      () => measureInserts(true, concurrency),
      () => measureInserts(false, concurrency),
    ),
  );
}

await sql.end();
await database.stop();
await broker.stop();
