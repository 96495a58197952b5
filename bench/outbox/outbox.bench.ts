/**
 * Compares the outbox relay, which publishes PostgreSQL rows to Redis, with a hand-written loop.
 *
 * The relay moves rows from PostgreSQL to Redis. The bare loop locks rows, sends them in one
 * pipeline and deletes them. The relay also leases and validates each row, and preserves the order
 * within each key. `backlogIntervalMs: 0` disables its periodic count and cleanup. PostgreSQL
 * replans each claim query, so a claim takes 3 ms, as long as the bare loop's whole batch.
 *
 * @module
 */

import postgres from "postgres";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { bareRelay } from "./bare.ts";
import { createFilledTable, ourRelay } from "./ours.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, MESSAGE_COUNT] = roundsAndJobs(9, 20_000);
const BATCH_SIZE = 100;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {}, max: 10 });
const uniqueName = (): string => `t_${crypto.randomUUID().slice(0, 8)}`;

async function newFullTable(): Promise<string> {
  const table = uniqueName();
  await createFilledTable(sql, table, MESSAGE_COUNT);
  return table;
}

console.log(`Outbox on ${platform}, ${ROUNDS} rounds of ${MESSAGE_COUNT} messages: times as fast`);
const ratio = await ratioInTurn(
  ROUNDS,
  async () => await ourRelay(sql, broker.port, await newFullTable(), uniqueName(), BATCH_SIZE),
  async () => await bareRelay(sql, broker.port, await newFullTable(), uniqueName(), BATCH_SIZE),
);
report(`relay / bare loop, ${BATCH_SIZE} rows a batch`, ratio);

await sql.end();
await database.stop();
await broker.stop();
