/**
 * Measures what the plugins cost a worker and a publisher, with Redis and PostgreSQL at a distance. The arguments
 * `worker`, `waiting`, `publish` and `outbox` choose tables; without any, all are measured.
 *
 * @module
 */

import { idempotent, postgresExecutor, redisStore, sqlStore } from "@bq/core/idempotency";
import { postgresStore } from "@bq/core/outbox";
import { Redis } from "ioredis";
import process from "node:process";
import postgres from "postgres";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { type Load, median } from "../support/load.ts";
import { platform } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import {
  bareWriter,
  bullPublisher,
  ourPublisher,
  outboxWriter,
  POOL,
  TABLE,
} from "./publishers.ts";
import { type Figure, type Setup, TTL_MS, WIDTH } from "./setup.ts";
import { bullWorker, ourWorker } from "./workers.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 6_000);
const TRANSACTIONS = Math.ceil(JOBS / 10);
const ALL: Setup = { typed: true, traced: true, encrypted: true };
const chosen = process.argv.slice(2);

const broker = await startRedis({ own: true });
const database = await startSql("postgres", { own: true });
const url = new URL(database.url);
const [farBroker, farDatabase] = [
  await atDistance(broker.port),
  await atDistance(Number(url.port)),
];
url.port = String(farDatabase.port);
const sql = postgres(url.href, { onnotice: () => {}, max: POOL });
const client = new Redis(farBroker.port, "127.0.0.1");
const ids = sqlStore(postgresExecutor(sql));
await ids.migrate();
await postgresStore(sql, { table: TABLE }).migrate();

/** Runs the rows in turn, after a round to warm up. A ratio is to the first row of the same round. */
async function table(name: string, rows: Record<string, () => Promise<Figure>>): Promise<void> {
  if (chosen.length > 0 && !chosen.includes(name)) return;
  const figures: (Figure & { title: string; ratio: number })[] = [];
  for (let round = 0; round <= ROUNDS; round++) {
    let base: Figure | undefined;
    for (const [title, measure] of Object.entries(rows)) {
      await client.flushall();
      const figure = await measure();
      base ??= figure;
      if (round > 0) figures.push({ ...figure, title, ratio: figure.rate / base.rate });
    }
  }
  console.log(`${name} on ${platform}, ${AWAY}: times as fast, messages a second, µs of CPU`);
  for (const title of Object.keys(rows)) {
    const own = figures.filter((figure) => figure.title === title);
    const cells = (["ratio", "rate", "cpuUs"] as const).map((field) =>
      median(own.map((figure) => figure[field])).toFixed(field === "ratio" ? 2 : 0).padStart(8)
    );
    console.log(title.padEnd(32) + cells.join(""));
  }
}

const { port } = farBroker;
const load: Load = { port: broker.port, workerPort: port, count: JOBS, concurrency: WIDTH, pad: 0 };
const onRedis = (): Setup => ({ idempotency: idempotent(redisStore(client), { ttlMs: TTL_MS }) });
const onPostgres = (): Setup => ({ idempotency: idempotent(ids, { ttlMs: TTL_MS }) });

await table("worker", {
  "BullMQ, without plugins": () => bullWorker(load),
  "bare": () => ourWorker(load, {}),
  "otel": () => ourWorker(load, { traced: true }),
  "gdpr, two fields": () => ourWorker(load, { encrypted: true }),
  "idempotent on Redis": () => ourWorker(load, onRedis()),
  "idempotent on PostgreSQL": () =>
    ourWorker({ ...load, count: Math.ceil(JOBS / 3) }, onPostgres()),
  "typed, and all three": () => ourWorker(load, { ...ALL, ...onRedis() }),
  "BullMQ, the same by hand": () => bullWorker(load, client),
});
const waiting: Load = { ...load, count: Math.ceil(JOBS / 4), concurrency: 10, handlerMs: 5 };
await table("waiting", {
  "BullMQ, without plugins": () => bullWorker(waiting),
  "typed, and all three": () => ourWorker(waiting, { ...ALL, ...onRedis() }),
  "BullMQ, the same by hand": () => bullWorker(waiting, client),
});
await table("publish", {
  "BullMQ, without plugins": () => bullPublisher(port, JOBS),
  "bare": () => ourPublisher(port, JOBS, {}),
  "otel": () => ourPublisher(port, JOBS, { traced: true }),
  "gdpr, two fields": () => ourPublisher(port, JOBS, { encrypted: true }),
  "typed, and both": () => ourPublisher(port, JOBS, ALL),
  "BullMQ, the same by hand": () => bullPublisher(port, JOBS, { byHand: true }),
});
await table("outbox", {
  "INSERT by hand": () => bareWriter(sql, TRANSACTIONS),
  "bare": () => outboxWriter(sql, port, TRANSACTIONS, {}),
  "typed, otel and gdpr": () => outboxWriter(sql, port, TRANSACTIONS, ALL),
});

client.disconnect();
await sql.end();
for (const started of [farBroker, farDatabase, database, broker]) await started.stop();
