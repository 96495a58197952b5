/**
 * This library's side of `outbox.bench.ts`, and the setup that both sides share.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { redis } from "@bq/redis";
import type postgres from "postgres";
import { dataOf, perSecond, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

function createClient(port: number, queue: string): BabelQueue {
  return new BabelQueue(redis(`redis://127.0.0.1:${port}/0`), {
    queue,
    onEvent: () => {},
    deadLetter: true,
  });
}

/** Creates an outbox table with `count` pending rows, by publishing one row and copying it. */
export async function createFilledTable(
  sql: postgres.Sql,
  table: string,
  count: number,
): Promise<void> {
  const store = postgresStore(sql, { table });
  await store.migrate();
  const bq = new BabelQueue(memory(), { queue: "orders" });
  await sql.begin((tx) => new Outbox(bq, store).publish(tx, URN, DATA));
  await bq.close();
  await sql`INSERT INTO ${sql(table)} (queue, body)
    SELECT queue, body FROM ${sql(table)}, generate_series(2, ${count})`;
  await sql`ANALYZE ${sql(table)}`;
}

/** Relays the whole table to Redis, and returns rows per second. */
export async function ourRelay(
  sql: postgres.Sql,
  port: number,
  table: string,
  queue: string,
  batchSize: number,
): Promise<number> {
  const bq = createClient(port, queue);
  await bq.connect();
  const store = postgresStore(sql, { table });
  const { pending: rowCount } = await store.backlog();
  const stopController = new AbortController();
  const startMs = performance.now();
  let remainingRows = rowCount;
  const { promise: allPublished, resolve } = Promise.withResolvers<void>();
  bq.use({
    name: "count",
    event: (event) => {
      if (event.type === "outboxPublished" && (remainingRows -= event.count) === 0) resolve();
    },
  });
  const running = new OutboxRelay(bq, store, { batchSize, backlogIntervalMs: 0 }).run({
    signal: stopController.signal,
  });
  await allPublished;
  // The timing includes the shutdown, so that it covers marking the last rows as published.
  stopController.abort();
  await running;
  const rate = perSecond(rowCount, performance.now() - startMs);
  await bq.close();
  return rate;
}
