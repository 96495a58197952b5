/**
 * Publishers of single messages: to Redis, and into an outbox on PostgreSQL.
 *
 * @module
 */

import { Outbox, postgresStore } from "@bq/core/outbox";
import { Queue } from "bullmq";
import { Redis } from "ioredis";
import type postgres from "postgres";
import { inFlight, URN } from "../support/load.ts";
import { publishByHand } from "./by_hand.ts";
import { clientOf, type Figure, ORDER, Order, type Setup, timed, WIDTH } from "./setup.ts";

/** The table of the outbox. */
export const TABLE = "bench_outbox";

/** Connections to the database, and so transactions at a time. */
export const POOL = 10;

/** Measures `publish`. */
export async function ourPublisher(port: number, count: number, setup: Setup): Promise<Figure> {
  const bq = clientOf(port, setup);
  await bq.connect();
  const message = setup.typed ? Order : URN;
  const figure = await timed(count, () => inFlight(count, WIDTH, () => bq.publish(message, ORDER)));
  await bq.close();
  return figure;
}

/** Measures `add` of BullMQ, alone or with the work of the plugins written by hand. */
export async function bullPublisher(
  port: number,
  count: number,
  { byHand }: { byHand?: boolean } = {},
): Promise<Figure> {
  const connection = new Redis(port, "127.0.0.1");
  const queue = new Queue("orders", { connection });
  await queue.waitUntilReady();
  const add = (data: object): Promise<unknown> => queue.add(URN, data);
  const publish = (): Promise<unknown> => byHand ? publishByHand(add) : add(ORDER);
  const figure = await timed(count, () => inFlight(count, WIDTH, publish));
  await queue.close();
  connection.disconnect();
  return figure;
}

/** Measures transactions that write one message into the outbox. */
export async function outboxWriter(
  sql: postgres.Sql,
  port: number,
  count: number,
  setup: Setup,
): Promise<Figure> {
  const bq = clientOf(port, setup);
  const outbox = new Outbox(bq, postgresStore(sql, { table: TABLE }));
  const message = setup.typed ? Order : URN;
  const write = (): Promise<unknown> => sql.begin((tx) => outbox.publish(tx, message, ORDER));
  const figure = await timed(count, () => inFlight(count, POOL, write));
  await bq.close();
  return figure;
}

/** Measures transactions that insert one order into the same table by hand. */
export function bareWriter(sql: postgres.Sql, count: number): Promise<Figure> {
  const write = (): Promise<unknown> =>
    sql.begin((tx) =>
      tx`INSERT INTO ${tx(TABLE)} (queue, body) VALUES ('orders', ${JSON.stringify(ORDER)})`
    );
  return timed(count, () => inFlight(count, POOL, write));
}
