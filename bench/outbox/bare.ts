/**
 * The baseline for `outbox.bench.ts`: an outbox relay written without this library.
 *
 * @module
 */

import { Redis } from "ioredis";
import type postgres from "postgres";
import { perSecond } from "../support/load.ts";

/**
 * Relays the whole table, and returns rows per second. Each transaction locks a batch of rows,
 * sends them to Redis in one pipeline, and deletes them.
 */
export async function bareRelay(
  sql: postgres.Sql,
  port: number,
  table: string,
  queue: string,
  batchSize: number,
): Promise<number> {
  const redis = new Redis(port, "127.0.0.1");
  await redis.ping();
  const startMs = performance.now();
  let relayedCount = 0;
  // Stops after the first empty batch. The -1 only lets the loop begin.
  for (let lastBatchSize = -1; lastBatchSize !== 0;) {
    await sql.begin(async (tx) => {
      const lockedRows = await tx`SELECT id, body FROM ${tx(table)} WHERE status = 'pending'
        ORDER BY id LIMIT ${batchSize} FOR UPDATE SKIP LOCKED`;
      lastBatchSize = lockedRows.length;
      if (lastBatchSize === 0) return;
      relayedCount += lastBatchSize;
      const pipeline = redis.pipeline();
      for (const row of lockedRows) pipeline.rpush(queue, row["body"] as string);
      await pipeline.exec();
      await tx`DELETE FROM ${tx(table)} WHERE id = ANY(${
        lockedRows.map((row) => row["id"] as string)
      })`;
    });
  }
  const rate = perSecond(relayedCount, performance.now() - startMs);
  redis.disconnect();
  return rate;
}
