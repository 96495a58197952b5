/**
 * The baselines of the outbox: a bare loop, and two job queues on the same PostgreSQL.
 *
 * @module
 */

import { run } from "graphile-worker";
import { Redis } from "ioredis";
import { PgBoss } from "pg-boss";
import type postgres from "postgres";
import { countdown, inFlight, perSecond } from "./load.ts";

/** The bare loop: rows are locked in a transaction, sent in one pipeline, and deleted; rows a second. */
export async function bareRelay(
  sql: postgres.Sql,
  port: number,
  table: string,
  queue: string,
  batch: number,
): Promise<number> {
  const redis = new Redis(port, "127.0.0.1");
  await redis.ping();
  const start = performance.now();
  let count = 0;
  for (let rows = -1; rows !== 0;) {
    await sql.begin(async (tx) => {
      const locked = await tx`SELECT id, body FROM ${tx(table)} WHERE status = 'pending'
        ORDER BY id LIMIT ${batch} FOR UPDATE SKIP LOCKED`;
      rows = locked.length;
      if (rows === 0) return;
      count += rows;
      const pipeline = redis.pipeline();
      for (const row of locked) pipeline.rpush(queue, row["body"] as string);
      await pipeline.exec();
      await tx`DELETE FROM ${tx(table)} WHERE id = ANY(${
        locked.map((row) => row["id"] as string)
      })`;
    });
  }
  const rate = perSecond(count, performance.now() - start);
  redis.disconnect();
  return rate;
}

/** From the first `send` to the last handler; jobs a second. */
export async function boss(url: string, count: number, data: object): Promise<number> {
  const client = new PgBoss({ connectionString: url, schema: "boss", max: 10 });
  client.on("error", () => {});
  await client.start();
  const queue = `q-${crypto.randomUUID()}`;
  await client.createQueue(queue);
  const { done, tick } = countdown(count);
  const options = { batchSize: 100, pollingIntervalSeconds: 0.5, burstWhenBatchFull: true };
  const start = performance.now();
  await client.work(queue, options, (jobs: unknown[]) => {
    for (const _ of jobs) tick();
    return Promise.resolve();
  });
  await inFlight(count, 50, () => client.send(queue, data));
  await done;
  const rate = perSecond(count, performance.now() - start);
  await client.stop({ graceful: false });
  return rate;
}

/** From the first `addJob` to the last handler; jobs a second. */
export async function graphile(
  url: string,
  count: number,
  data: object,
): Promise<number> {
  const { done, tick } = countdown(count);
  const silent = {
    scope: () => silent,
    log: () => {},
    error: () => {},
    warn: () => {},
    info: () => {},
    debug: () => {},
  };
  const runner = await run({
    connectionString: url,
    concurrency: 50,
    maxPoolSize: 10,
    pollInterval: 500,
    noHandleSignals: true,
    logger: silent as never,
    taskList: { order: () => tick() },
  });
  const start = performance.now();
  await inFlight(count, 50, () => runner.addJob("order", data));
  await done;
  const rate = perSecond(count, performance.now() - start);
  await runner.stop();
  return rate;
}
