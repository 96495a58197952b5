/**
 * The baseline of the outbox bench: a relay without this library.
 *
 * @module
 */

import { Redis } from "ioredis";
import type postgres from "postgres";
import { perSecond } from "../support/load.ts";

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
