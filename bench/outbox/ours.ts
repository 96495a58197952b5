/**
 * The outbox under test.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { redis } from "@bq/redis";
import type postgres from "postgres";
import { dataOf, perSecond, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

function client(port: number, queue: string): BabelQueue {
  return new BabelQueue(redis(`redis://127.0.0.1:${port}/0`), {
    queue,
    onEvent: () => {},
    deadLetter: true,
  });
}

/** Makes a table full of rows with the same body. */
export async function fill(
  sql: postgres.Sql,
  table: string,
  count: number,
): Promise<void> {
  const store = postgresStore(sql, { table });
  await store.migrate();
  const bq = new BabelQueue(memory(), { queue: "orders" });
  await new Outbox(bq, store).publish(sql, URN, DATA);
  await bq.close();
  await sql`INSERT INTO ${sql(table)} (queue, body)
    SELECT queue, body FROM ${sql(table)}, generate_series(2, ${count})`;
  await sql`ANALYZE ${sql(table)}`;
}

/** Relays a full table; rows a second. */
export async function relays(
  sql: postgres.Sql,
  port: number,
  table: string,
  queue: string,
  batchSize: number,
): Promise<number> {
  const bq = client(port, queue);
  await bq.connect();
  const store = postgresStore(sql, { table });
  const { pending } = await store.backlog();
  const stop = new AbortController();
  const start = performance.now();
  let left = pending;
  const { promise, resolve } = Promise.withResolvers<void>();
  bq.use({
    name: "count",
    event: (event) => {
      if (event.type === "outboxPublished" && (left -= event.count) === 0) resolve();
    },
  });
  const run = new OutboxRelay(bq, store, { batchSize, backlogIntervalMs: 0 }).run({
    signal: stop.signal,
  });
  await promise;
  // Until the last ones are marked.
  stop.abort();
  await run;
  const rate = perSecond(pending, performance.now() - start);
  await bq.close();
  return rate;
}
