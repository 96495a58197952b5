/**
 * The outbox under test.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore, type SqlOutboxStore } from "@bq/core/outbox";
import { redis } from "@bq/redis";
import type postgres from "postgres";
import { countdown, dataOf, inFlight, perSecond, URN } from "./load.ts";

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
): Promise<SqlOutboxStore> {
  const store = postgresStore(sql, { table });
  await store.migrate();
  const bq = new BabelQueue(memory(), { queue: "orders" });
  await new Outbox(bq, store).publish(sql, URN, DATA);
  await bq.close();
  await sql`INSERT INTO ${sql(table)} (queue, body)
    SELECT queue, body FROM ${sql(table)}, generate_series(2, ${count})`;
  await sql`ANALYZE ${sql(table)}`;
  return store;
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

/** From the first write of a row to the last handler, with a relay and a worker at it; messages a second. */
export async function writesToHandled(
  sql: postgres.Sql,
  port: number,
  count: number,
): Promise<number> {
  const queue = `q_${crypto.randomUUID().slice(0, 8)}`;
  const bq = client(port, queue);
  const store = postgresStore(sql, { table: queue });
  await store.migrate();
  const outbox = new Outbox(bq, store);
  const { done, tick } = countdown(count);
  bq.handle(URN, tick);
  await bq.connect();
  const stop = new AbortController();
  const work = bq.run({ signal: stop.signal, concurrency: 50 });
  const relay = new OutboxRelay(bq, store, { backlogIntervalMs: 0 }).run({ signal: stop.signal });
  const start = performance.now();
  await inFlight(count, 50, () => outbox.publish(sql, URN, DATA));
  await done;
  const rate = perSecond(count, performance.now() - start);
  stop.abort();
  await Promise.all([work, relay]);
  await bq.close();
  return rate;
}
