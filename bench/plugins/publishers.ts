/**
 * The publishers that `plugins.bench.ts` compares. Each publishes one message per call, either to
 * Redis or into an outbox table on PostgreSQL.
 *
 * @module
 */

import { Outbox, postgresStore } from "@bq/core/outbox";
import { Queue } from "bullmq";
import { Redis } from "ioredis";
import type postgres from "postgres";
import { inFlight, URN } from "../support/load.ts";
import { publishByHand } from "./by_hand.ts";
import {
  CONCURRENCY,
  createClient,
  measure,
  type Measurement,
  ORDER,
  Order,
  type Setup,
} from "./setup.ts";

export const OUTBOX_TABLE = "bench_outbox";

/** The size of the database connection pool, and so the number of concurrent transactions. */
export const POOL_SIZE = 10;

/** Measures this library's `publish`. */
export async function ourPublisher(
  port: number,
  count: number,
  setup: Setup,
): Promise<Measurement> {
  const bq = createClient(port, setup);
  await bq.connect();
  const message = setup.typed ? Order : URN;
  const result = await measure(
    count,
    () => inFlight(count, CONCURRENCY, () => bq.publish(message, ORDER)),
  );
  await bq.close();
  return result;
}

/**
 * Measures BullMQ's `add`. With `byHand`, each call also validates, traces and encrypts the order,
 * as this library's plugins do (see `by_hand.ts`).
 */
export async function bullPublisher(
  port: number,
  count: number,
  { byHand }: { byHand?: boolean } = {},
): Promise<Measurement> {
  const connection = new Redis(port, "127.0.0.1");
  const queue = new Queue("orders", { connection });
  await queue.waitUntilReady();
  const addJob = (data: object): Promise<unknown> => queue.add(URN, data);
  const publish = (): Promise<unknown> => byHand ? publishByHand(addJob) : addJob(ORDER);
  const result = await measure(count, () => inFlight(count, CONCURRENCY, publish));
  await queue.close();
  connection.disconnect();
  return result;
}

/** Measures transactions that each write one message into the outbox. */
export async function outboxWriter(
  sql: postgres.Sql,
  port: number,
  count: number,
  setup: Setup,
): Promise<Measurement> {
  const bq = createClient(port, setup);
  const outbox = new Outbox(bq, postgresStore(sql, { table: OUTBOX_TABLE }));
  const message = setup.typed ? Order : URN;
  const write = (): Promise<unknown> => sql.begin((tx) => outbox.publish(tx, message, ORDER));
  const result = await measure(count, () => inFlight(count, POOL_SIZE, write));
  await bq.close();
  return result;
}

/** The baseline for `outboxWriter`: each transaction runs a plain INSERT into the same table. */
export function bareWriter(sql: postgres.Sql, count: number): Promise<Measurement> {
  const write = (): Promise<unknown> =>
    sql.begin((tx) =>
      tx`INSERT INTO ${tx(OUTBOX_TABLE)} (queue, body) VALUES ('orders', ${JSON.stringify(ORDER)})`
    );
  return measure(count, () => inFlight(count, POOL_SIZE, write));
}
