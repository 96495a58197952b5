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
import { createClient, type Figure, ORDER, Order, type Setup, timed, WIDTH } from "./setup.ts";

export const TABLE = "bench_outbox";

/** The size of the database connection pool, and so the number of concurrent transactions. */
export const POOL = 10;

/** Measures this library's `publish`. */
export async function ourPublisher(port: number, count: number, setup: Setup): Promise<Figure> {
  const bq = createClient(port, setup);
  await bq.connect();
  const message = setup.typed ? Order : URN;
  const result = await timed(count, () => inFlight(count, WIDTH, () => bq.publish(message, ORDER)));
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
): Promise<Figure> {
  const connection = new Redis(port, "127.0.0.1");
  const queue = new Queue("orders", { connection });
  await queue.waitUntilReady();
  const addJob = (data: object): Promise<unknown> => queue.add(URN, data);
  const publish = (): Promise<unknown> => byHand ? publishByHand(addJob) : addJob(ORDER);
  const result = await timed(count, () => inFlight(count, WIDTH, publish));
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
): Promise<Figure> {
  const bq = createClient(port, setup);
  const outbox = new Outbox(bq, postgresStore(sql, { table: TABLE }));
  const message = setup.typed ? Order : URN;
  const write = (): Promise<unknown> => sql.begin((tx) => outbox.publish(tx, message, ORDER));
  const result = await timed(count, () => inFlight(count, POOL, write));
  await bq.close();
  return result;
}

/** The baseline for `outboxWriter`: each transaction runs a plain INSERT into the same table. */
export function bareWriter(sql: postgres.Sql, count: number): Promise<Figure> {
  const write = (): Promise<unknown> =>
    sql.begin((tx) =>
      tx`INSERT INTO ${tx(TABLE)} (queue, body) VALUES ('orders', ${JSON.stringify(ORDER)})`
    );
  return timed(count, () => inFlight(count, POOL, write));
}
