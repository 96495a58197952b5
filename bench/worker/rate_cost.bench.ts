/**
 * Measures how fully busy workers use a shared rate limit with a `cost`, compared with a plain limit,
 * and how many store calls each start needs.
 *
 * The workers are clients in this process, each with its own connections. They work on a backlog on
 * Redis, with 20 handlers that sleep for 20 ms. The limit's store is the same Redis or PostgreSQL.
 * Both servers are 2 ms away. Both limits allow about 100 messages per second.
 *
 * - The quota's _use_ is the cost that started in five periods, divided by five times `max`.
 * - A _store call_ is a call of `take` or `pause`, by any of the workers.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { type RateLimitStore, redisRateLimitStore, sqlRateLimitStore } from "@bq/core/rate-limit";
import { pgExecutor } from "@bq/core/sql";
import type { RateLimitOptions } from "@bq/core/types";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import pg from "pg";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

/** A start with its cost, or a store call with the amount 1. */
interface Sample {
  readonly atMs: number;
  readonly amount: number;
}

interface OpenStore {
  readonly store: RateLimitStore;
  close(): Promise<unknown>;
}

const PER_MS = 1_000;
const MEASURED_PERIODS = 5;
const WARM_UP_MS = 1_500;
const HANDLER_MS = 20;
const BACKLOG = 3_000;

const LIMITS: Record<string, RateLimitOptions> = {
  "a plain limit": { max: 100, perMs: PER_MS },
  "a cost": { max: 100_000, perMs: PER_MS, cost: ({ data }) => data.tokens },
};

const redisServer = await startRedis({ own: true });
const postgres = await startSql("postgres", { own: true });
const redisProxy = await atDistance(redisServer.port);
const postgresProxy = await atDistance(postgres.port);
const redisUrl = `redis://127.0.0.1:${redisProxy.port}`;
const postgresUrl = Object.assign(new URL(postgres.url), { port: postgresProxy.port }).href;

console.log(`${HANDLER_MS} ms handlers, ${AWAY}, on ${platform}`);
try {
  for (const [storeName, open] of Object.entries({ Redis: openRedis, PostgreSQL: openPostgres })) {
    for (const workerCount of [1, 10]) {
      for (const [limitName, limit] of Object.entries(LIMITS)) {
        const stores: OpenStore[] = [];
        while (stores.length < workerCount) stores.push(await open());
        await measure(`${storeName}, ${workerCount} worker(s), ${limitName}`, limit, stores);
        await Promise.all(stores.map(({ close }) => close()));
      }
    }
  }
} finally {
  await Promise.all([redisProxy.stop(), postgresProxy.stop()]);
  await Promise.all([redisServer.stop(), postgres.stop()]);
}

async function openRedis(): Promise<OpenStore> {
  const client = new Redis(redisUrl);
  await client.ping();
  return { store: redisRateLimitStore(client), close: () => client.quit() };
}

async function openPostgres(): Promise<OpenStore> {
  const pool = new pg.Pool({ connectionString: postgresUrl, max: 4 });
  const store = sqlRateLimitStore(pgExecutor(pool));
  await store.migrate();
  return { store, close: () => pool.end() };
}

/** Runs one worker for each of `stores`. */
async function measure(title: string, limit: RateLimitOptions, stores: OpenStore[]): Promise<void> {
  const queue = title.replaceAll(/\W+/g, "-");
  await fillQueue(queue);
  const starts: Sample[] = [];
  const calls: Sample[] = [];
  const workers = stores.map(({ store }) => {
    const rateLimit = { ...limit, store: logged(store, calls) };
    const bq = new BabelQueue(redis(redisUrl), { queue, concurrency: 20, rateLimit });
    return bq.handle(URN, async ({ tokens }) => {
      starts.push({ atMs: systemClock.elapsed(), amount: limit.cost ? Number(tokens) : 1 });
      await systemClock.sleep(HANDLER_MS);
    });
  });
  const running = workers.map((bq) => bq.run());
  const fromMs = systemClock.elapsed() + WARM_UP_MS;
  await systemClock.sleep(WARM_UP_MS + (MEASURED_PERIODS + 1) * PER_MS);
  await Promise.all([...workers.map((bq) => bq.close()), ...running]);

  const startCount = totalOf(starts.map(({ atMs }) => ({ atMs, amount: 1 })), fromMs);
  report(`% used, ${title}`, 100 * totalOf(starts, fromMs) / (MEASURED_PERIODS * limit.max));
  report("  store calls per start", totalOf(calls, fromMs) / startCount);
}

/** The costs are spread evenly from 100 to 1,900 tokens, in a fixed but mixed order. */
async function fillQueue(queue: string): Promise<void> {
  const bq = new BabelQueue(redis(redisServer.url), { queue });
  await bq.publishMany(Array.from({ length: BACKLOG }, (_, index) => ({
    message: URN,
    data: { tokens: 100 + index * 733 % 1_801 },
  })));
  await bq.close();
}

function logged(store: RateLimitStore, calls: Sample[]): RateLimitStore {
  const log = (): number => calls.push({ atMs: systemClock.elapsed(), amount: 1 });
  return {
    take: (name, request) => (log(), store.take(name, request)),
    pause: (name, forMs) => (log(), store.pause!(name, forMs)),
  };
}

/**
 * Returns the total amount in the measured periods. Starts come in bursts, so the total depends on
 * where the measurement begins. It is therefore averaged over every beginning within one period.
 */
function totalOf(samples: readonly Sample[], fromMs: number): number {
  return samples.reduce((sum, { atMs, amount }) => {
    const periods = (atMs - fromMs) / PER_MS;
    return sum + amount * Math.max(0, Math.min(periods, 1, MEASURED_PERIODS + 1 - periods));
  }, 0);
}
