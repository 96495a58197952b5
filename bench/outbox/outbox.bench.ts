/**
 * Measures the relay of an outbox from PostgreSQL to Redis beside a bare loop.
 *
 * @module
 */

import postgres from "postgres";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { bareRelay } from "./bare.ts";
import { fill, relays } from "./ours.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(9, 20_000);
const BATCH = 100;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });
const sql = postgres(database.url, { onnotice: () => {}, max: 10 });
const name = (): string => `t_${crypto.randomUUID().slice(0, 8)}`;

async function filled(): Promise<string> {
  const table = name();
  await fill(sql, table, JOBS);
  return table;
}

console.log(`Outbox on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
const value = await ratioInTurn(
  ROUNDS,
  async () => await relays(sql, broker.port, await filled(), name(), BATCH),
  async () => await bareRelay(sql, broker.port, await filled(), name(), BATCH),
);
report(`relay / bare loop, ${BATCH} rows a batch`, value);

await sql.end();
await database.stop();
await broker.stop();
